"""Runs one test against both APIs, by removing `await` and `async` for the blocking one."""

import ast
import asyncio
import inspect
import textwrap
from collections.abc import Callable, Coroutine
from typing import Any

import covey
import covey.blocking


class _WithoutAwait(ast.NodeTransformer):
    def visit_Await(self, node: ast.Await) -> ast.AST:
        return self.visit(node.value)

    def _plain(self, node: Any) -> ast.AST:
        plain = getattr(ast, type(node).__name__.removeprefix("Async"))
        fields = {name: getattr(node, name) for name in node._fields}
        return self.generic_visit(ast.copy_location(plain(**fields), node))

    visit_AsyncFunctionDef = visit_AsyncWith = visit_AsyncFor = _plain


def on_asyncio(scenario: Callable[..., Coroutine[Any, Any, None]], *arguments: object) -> None:
    """Run a scenario as it is written."""
    asyncio.run(scenario(covey, *arguments))


def on_blocking(scenario: Callable[..., Coroutine[Any, Any, None]], *arguments: object) -> None:
    """Run a scenario with `await` and `async` removed."""
    tree = ast.parse(textwrap.dedent(inspect.getsource(scenario)))
    tree.body[0].decorator_list = []  # type: ignore[attr-defined]
    plain = ast.fix_missing_locations(_WithoutAwait().visit(tree))
    names = scenario.__globals__ | {"anext": next}
    exec(compile(plain, inspect.getfile(scenario), "exec"), names)
    names[scenario.__name__](covey.blocking, *arguments)
