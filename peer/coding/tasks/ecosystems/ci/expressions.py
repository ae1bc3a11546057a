"""Evaluate the expressions of GitHub Actions, such as `matrix.os == 'ubuntu-latest'`.

Every value is text, and false is "". As on GitHub, so is a property that does not exist.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Mapping

EXPRESSION = re.compile(r"\$\{\{(.{1,1000}?)\}\}", re.DOTALL)
_TOKEN = re.compile(r"'((?:[^']|'')*)'|(\d[\d.]*)|(\w[\w.*-]*)( *\()?|&&|\|\||!(?!=)")
_OPERATORS = {"&&": " and ", "||": " or ", "!": " -"}  # `not` would bind too weakly.
_FUNCTIONS: dict[str, Callable[..., bool]] = {
    "success": lambda: True,
    "always": lambda: True,
    "failure": lambda: False,
    "cancelled": lambda: False,
    "contains": str.__contains__,
    "startswith": str.startswith,
    "endswith": str.endswith,
}


def evaluate(expression: str, context: Mapping[str, str]) -> str:
    """Return the value of an expression, or "" if it is invalid or not supported."""

    def translate(token: re.Match[str]) -> str:
        text, number, name, is_call = token.groups()
        if is_call:
            return f"{name.lower()}("
        if name:
            return repr(name if name == "true" else context.get(name, ""))
        return _OPERATORS.get(token[0]) or repr(number or text)

    source = _TOKEN.sub(translate, " ".join(EXPRESSION.sub(r"\1", expression).split()))
    try:
        return _compute(ast.parse(source.strip(), mode="eval").body)
    except SyntaxError, ValueError, TypeError, KeyError, RecursionError, MemoryError:
        return ""


def _compute(node: ast.expr) -> str:
    match node:
        case ast.Constant(str(value)):
            return "" if value == "false" else value
        case ast.BoolOp(operator, operands):
            values = list(map(_compute, operands))
            stops_at = isinstance(operator, ast.Or)
            return next((value for value in values if bool(value) == stops_at), values[-1])
        case ast.UnaryOp(ast.USub(), operand):
            is_true = not _compute(operand)
        case ast.Compare(left, [ast.Eq() | ast.NotEq() as comparison], [right]):
            is_equal = _compute(left).lower() == _compute(right).lower()
            is_true = is_equal == isinstance(comparison, ast.Eq)
        case ast.Call(ast.Name(name), arguments):
            is_true = _FUNCTIONS[name](*(_compute(argument).lower() for argument in arguments))
        case _:
            raise ValueError(node)
    return "true" if is_true else ""
