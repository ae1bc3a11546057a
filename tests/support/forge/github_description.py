"""GitHub's published descriptions of its REST and GraphQL APIs, from `make github-api`.

Without them the tests are skipped, unless REQUIRE_GITHUB_API is set. A violation raises
`AssertionError`. Undeclared fields are violations too, although OpenAPI allows them, because they
would let the adapter and the imitation agree on a misspelt name.
"""

from __future__ import annotations

import json
import os
import re
from functools import cache
from pathlib import Path
from typing import Any

import graphql
import pytest
from openapi_schema_validator import OAS30Validator

Json = dict[str, Any]

CLOUD, ENTERPRISE = "api.github.com", "ghes-3.17"
_PACKAGES = Path(__file__).parents[3] / "build" / "github" / "node_modules" / "@octokit"
_PLACEHOLDERS = {"string": "unused", "integer": 0, "number": 0, "boolean": False, "array": []}


class RestDescription:
    """An OpenAPI document."""

    def __init__(self, document: Json) -> None:
        self._document = document

    def validate_request(
        self, method: str, path: str, query: dict[str, str], body: Json | None
    ) -> tuple[Json, Json]:
        """Return a valid request's operation, and its parameters and fields by name."""
        operation, texts = self._find_operation(method, path)
        declared = {
            item["name"]: item for item in map(self._resolve, operation.get("parameters", []))
        }
        arguments: Json = {}
        for name, text in (texts | query).items():
            assert name in declared, f"{path} has no parameter {name}"
            schema = declared[name]["schema"]
            is_integer = schema.get("type") == "integer" and text.isdecimal()
            arguments[name] = int(text) if is_integer else text
            self._validate(arguments[name], schema)
        assert {name for name, item in declared.items() if item.get("required")} <= set(arguments)
        if "requestBody" in operation:
            schema = operation["requestBody"]["content"]["application/json"]["schema"]
            self._validate(body, schema)
            self._complete(body, schema)
        else:
            assert body is None
        return operation, arguments | (body or {})

    def complete_response(self, operation: Json, status: int, body: Any) -> Any:
        """Fill the required fields that a body lacks with placeholders, and validate it."""
        assert str(status) in operation["responses"], (operation["operationId"], status)
        response = self._resolve(operation["responses"][str(status)])
        if "content" not in response:
            assert body is None
            return None
        schema = response["content"]["application/json"]["schema"]
        body = self._complete(body, schema)
        self._validate(body, schema)
        return body

    def _find_operation(self, method: str, path: str) -> tuple[Json, dict[str, str]]:
        segments = path.split("/")
        matches = []
        for template, operations in self._document["paths"].items():
            if method.lower() in operations and template.count("/") == path.count("/"):
                pairs = zip(template.split("/"), segments, strict=True)
                differing = {name: text for name, text in pairs if name != text}
                if all(re.fullmatch(r"\{\w+\}", name) for name in differing):
                    texts = {name[1:-1]: text for name, text in differing.items()}
                    matches.append((operations[method.lower()], texts))
        assert matches, f"there is no operation {method} {path}"
        return min(matches, key=lambda match: len(match[1]))

    def _resolve(self, node: Json) -> Json:
        while "$ref" in node:
            *_, section, name = node["$ref"].split("/")
            node = self._document["components"][section][name]
        return node

    def _validate(self, value: Any, schema: Json) -> None:
        validator = OAS30Validator(schema | {"components": self._document["components"]})
        errors = [f"{error.json_path}: {error.message}" for error in validator.iter_errors(value)]
        assert not errors, errors

    def _choose(self, schema: Json) -> Json:
        """Resolve a schema, and take the last of its alternatives."""
        schema = self._resolve(schema)
        return self._resolve(schema.get("oneOf", [schema])[-1])

    def _complete(self, value: Any, schema: Json) -> Any:
        schema = self._choose(schema)
        if isinstance(value, list):
            return [self._complete(item, schema["items"]) for item in value]
        if not isinstance(value, dict):
            return value
        fields = schema.get("properties", {})
        assert set(value) <= set(fields), f"undeclared fields: {set(value) - set(fields)}"
        missing = {name: self._placeholder(fields[name]) for name in schema.get("required", [])}
        return {
            name: self._complete(item, fields[name]) for name, item in (missing | value).items()
        }

    def _placeholder(self, schema: Json) -> Any:
        schema = self._choose(schema)
        if "enum" in schema:
            return schema["enum"][0]
        return None if schema.get("nullable") else _PLACEHOLDERS.get(schema["type"], {})


@cache
def load_rest_description(name: str) -> RestDescription:
    """Load the description `CLOUD` or `ENTERPRISE`."""
    return RestDescription(_read(f"openapi/generated/{name}.json"))


@cache
def load_graphql_schema() -> graphql.GraphQLSchema:
    """Load the schema of github.com. The package has none for Enterprise Server."""
    return graphql.build_client_schema(_read("graphql-schema/schema.json"), assume_valid=True)


@cache
def validate_query(query: str) -> graphql.DocumentNode:
    """Parse a query that is valid and uses nothing deprecated."""
    document = graphql.parse(query)
    rules = [*graphql.specified_rules, graphql.NoDeprecatedCustomRule]
    errors = graphql.validate(load_graphql_schema(), document, rules)
    assert not errors, errors
    return document


def _read(path: str) -> Any:
    if not (_PACKAGES / path).exists():
        assert not os.environ.get("REQUIRE_GITHUB_API")
        pytest.skip("needs GitHub's API description; run `make github-api`")
    return json.loads((_PACKAGES / path).read_bytes())
