"""Check the values of a TOML file with a pydantic model, and word its errors like all others.

A table of a file is a subclass of `TomlModel`, whose fields carry their bounds, their help and an
example. The errors, the reference page and the JSON Schema all come from those fields. pydantic is
slow to import, so import this module and the models only when a file must be checked.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Annotated, Any

from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    ValidationError,
    ValidationInfo,
    ValidatorFunctionWrapHandler,
    field_validator,
    model_validator,
)
from pydantic_core import ErrorDetails

from peer.home.config.toml_format import format_toml
from peer.home.config.toml_lines import KeyPath
from peer.home.config.toml_source import (
    BACKSLASH_REMEDY,
    FieldError,
    find_stray_character,
    locate_errors,
    locate_field,
    parse_toml,
    suggest_key,
)

_TYPE_NAMES = {
    "string_type": "a text in quotes",
    "int_type": "a whole number without quotes",
    "float_type": "a number without quotes",
    "finite_number": "a finite number",
    "bool_type": "true or false without quotes",
    "list_type": "a list in square brackets",
    "dict_type": "a table",
    "model_type": "a table",
}
# The problem and the fix of pydantic's other errors. The field's example is the default fix.
_WORDINGS = {
    "greater_than_equal": ("the number is out of range", "use at least {ge}"),
    "greater_than": ("the number is out of range", "use more than {gt}"),
    "less_than_equal": ("the number is out of range", "use at most {le}"),
    "less_than": ("the number is out of range", "use less than {lt}"),
    "too_long": ("it has more than {max_length} entries", "remove or combine some"),
    "too_short": ("it has too few entries", "give at least {min_length}"),
    "string_too_long": ("it has more than {max_length} characters", "shorten it"),
    "string_too_short": ("it is empty or too short", ""),
    "string_pattern_mismatch": ("the value has the wrong form", ""),
    "string_unicode": ("the value is not valid UTF-8", "type it again"),
    "literal_error": ("the value is unknown", "use {expected}"),
}


class TomlModel(BaseModel):
    """A table that accepts no unknown key, and converts no value to another type."""

    model_config = ConfigDict(
        strict=True, extra="forbid", frozen=True, allow_inf_nan=False, defer_build=True
    )

    @classmethod
    def list_keys(cls) -> list[str]:
        """Return the keys as the file spells them."""
        return [field.alias or name for name, field in cls.model_fields.items()]

    @classmethod
    def explain_unknown_key(cls, key: str) -> tuple[str, str]:
        """Return the problem and the fix for a key that the table does not have."""
        return "unknown key", suggest_key(key, cls.list_keys())

    @model_validator(mode="before")
    @classmethod
    def _refuse_unknown_keys(cls, table: Any) -> Any:
        """Report a misspelt key before pydantic reports the intended one as missing."""
        known = cls.list_keys()
        for key in table if isinstance(table, dict) else ():
            if key not in known:
                raise FieldError(*cls.explain_unknown_key(key), (key,))
        for name, field in cls.model_fields.items() if isinstance(table, dict) else ():
            if field.is_required() and (key := field.alias or name) not in table:
                example = cls._format_example(name)
                raise FieldError("this key is required", f"add {example or 'it'}", (key,))
        return table

    @field_validator("*", mode="wrap")
    @classmethod
    def _word_errors(
        cls, value: Any, validate: ValidatorFunctionWrapHandler, info: ValidationInfo
    ) -> Any:
        try:
            return validate(value)
        except ValidationError as error:
            example = cls._format_example(info.field_name or "")
            raise _word_error(error, value, example) from error

    @classmethod
    def _format_example(cls, name: str) -> str:
        field = cls.model_fields[name]
        examples = field.examples
        return f"{field.alias or name} = {format_toml(examples[0])}" if examples else ""


def checked_by(parse: Callable[[Any], Any]) -> AfterValidator:
    """Return the annotation that passes a value through a function, which raises `UsageError`."""

    def validate(value: Any) -> Any:
        with locate_field():
            return parse(value)

    return AfterValidator(validate)


def _check_path(path: str) -> str:
    if re.search(r"[\x00-\x1f]", path):
        raise FieldError(r"the path has a control character, such as \n or \t", BACKSLASH_REMEDY)
    return path


PathText = Annotated[str, AfterValidator(_check_path)]


def parse_model[M: TomlModel](model: type[M], path: str, source: str, context: Any = None) -> M:
    """Parse and check a file's text, or raise `UsageError` with the line of the first mistake."""
    values = parse_toml(path, source)
    with locate_errors(path, source):
        return validate_model(model, values, context)


def validate_model[M: TomlModel](model: type[M], values: Any, context: Any = None) -> M:
    """Check parsed values, or raise `FieldError` for the first mistake.

    Args:
        model: The model of the values.
        values: The values of a file or of one of its tables.
        context: The `context` that the model's validators get.
    """
    try:
        return model.model_validate(values, context=context)
    except ValidationError as error:
        raise _word_error(error, values, "") from error


def _word_error(error: ValidationError, value: Any, example: str) -> FieldError:
    """Return the first mistake in a value. A union reports one for each of its types."""
    mistakes = [(_follow(value, mistake["loc"]), mistake) for mistake in error.errors()]
    first = mistakes[0][0]
    location, mistake = max(
        (entry for entry in mistakes if entry[0][: len(first)] == first),
        key=lambda entry: (bool(entry[0][len(first) :]), entry[1]["type"] not in _TYPE_NAMES),
    )
    context = mistake.get("ctx", {})
    form = example and f"use the form {example}"
    if isinstance(cause := context.get("error"), FieldError):
        problem, remedy, location = cause.problem, cause.remedy, location + cause.location
    elif mistake["type"] in _TYPE_NAMES:
        same_place = [other for place, other in mistakes if place == location]
        problem = "the type is wrong"
        remedy = f"write {_describe_types(same_place)}{example and f', as in {example}'}"
    elif mistake["type"] in _WORDINGS:
        bounds = {name: str(bound).removesuffix(".0") for name, bound in context.items()}
        problem, remedy = (text.format(**bounds) for text in _WORDINGS[mistake["type"]])
        remedy = remedy or form
    else:
        problem, remedy = str(cause or mistake["msg"].replace("Input", "it", 1)), form
    text = mistake["input"]
    # An invalid word or schedule looks right if its only fault is an invisible character.
    is_word = isinstance(text, str) and len(text) < 80 and not text.isascii()
    stray = find_stray_character(text) if is_word and mistake["type"] not in _TYPE_NAMES else None
    if stray and stray[0] not in problem:
        problem = f"{problem} ({stray[0]})"
    return FieldError(problem, remedy, location)


def _follow(value: Any, parts: KeyPath) -> KeyPath:
    """Return the parts of pydantic's location that are keys or indices, and not names of types."""
    location: KeyPath = ()
    for part in parts:
        is_index = isinstance(value, list) and isinstance(part, int)
        if is_index or (isinstance(value, dict) and part in value):
            value, location = value[part], (*location, part)
    return location


def _describe_types(mistakes: list[ErrorDetails]) -> str:
    kinds = dict.fromkeys(mistake["type"] for mistake in mistakes)
    names = [_TYPE_NAMES[kind] for kind in kinds if kind != "int_type" or "float_type" not in kinds]
    expected = (", or " if names[2:] else " or ").join(names)
    text = mistakes[0]["input"]
    has_comma = "number" in expected and isinstance(text, str) and re.fullmatch(r"[\d.]+,\d+", text)
    return f"{expected} and without a comma" if has_comma else expected
