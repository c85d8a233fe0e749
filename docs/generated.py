"""A Sphinx extension that writes parts of the reference from the code: options, shell commands and tags."""

import argparse
import ast
import inspect
import re
import sys
import typing
from collections.abc import Iterator
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

from dref_django.core.introspection.signatures import signature_of

HELP_WIDTH = 80
"""Characters of a line that the site shows without scrolling."""
NO_ARGUMENTS = ("context", "content", "parser", "token")
"""Parameters of a tag's function that Django fills in."""


def options_of(function: Any) -> Iterator[str]:
    """The keywords that the function and its overloads name, also as the `TypedDict` of `**options: Unpack[...]`."""
    for each in (function, *typing.get_overloads(function)):
        for parameter in signature_of(each, annotated=True).parameters.values():
            if parameter.kind is parameter.KEYWORD_ONLY:
                yield parameter.name
            elif unpacked := re.match(r"Unpack\[(\w+)", str(parameter.annotation)):
                yield from getattr(sys.modules[each.__module__], unpacked[1]).__annotations__


def options_of_new(cls: type) -> Iterator[str]:
    """The same for the overloads of `__new__`. They are read from the source, as only type checkers define them."""
    for node in ast.walk(ast.parse(inspect.getsource(cls))):
        if isinstance(node, ast.FunctionDef) and node.name == "__new__":
            yield from (argument.arg for argument in node.args.kwonlyargs)
            if unpacked := re.search(r"Unpack\[(\w+)", ast.unparse(node.args)):
                yield from getattr(sys.modules[cls.__module__], unpacked[1]).__annotations__


def spell_options_out(
    app: Sphinx, kind: str, name: str, thing: Any, settings: object, signature: str | None, result: str | None
) -> tuple[str, str | None] | None:
    """Puts the names of the options in place of `**options`."""
    function = thing.__init__ if inspect.isclass(thing) else thing
    if not signature or "**" not in signature or not inspect.isfunction(function):
        return None
    named = signature_of(function).parameters
    found = list(options_of(function))
    if inspect.isclass(thing) and "__new__" in vars(thing):  # Sphinx has taken its (*args, **options)
        signature = str(signature_of(function, annotated=True)).replace("self, ", "", 1)
        found += options_of_new(thing)
    options = [f"{option}=..." for option in dict.fromkeys(found) if option not in named]
    if not options:
        return None
    before = signature.rpartition("**")[0]
    star = "" if "*" in before else "*, "
    return f"{before}{star}{', '.join(options)})", result


class Commands(SphinxDirective):
    """`dref-commands`: a section for each subcommand of `manage.py dref`, with its help text."""

    def run(self) -> list[nodes.Node]:
        from dref_django.management.commands.dref import SUBCOMMANDS

        sections: list[nodes.Node] = []
        for name, subcommand in SUBCOMMANDS.items():
            parser = argparse.ArgumentParser(
                f"dref {name}",
                description=subcommand.help,
                add_help=False,
                formatter_class=lambda prog: argparse.HelpFormatter(prog, width=HELP_WIDTH),
            )
            subcommand().add_arguments(parser)
            section = nodes.section(ids=[f"dref-{name}"])
            section += nodes.title(text=f"dref {name}")
            section += nodes.literal_block(text=parser.format_help(), language="text")
            sections.append(section)
        return sections


class Tags(SphinxDirective):
    """`dref-tags`: a section for each template tag, with the arguments and the docstring of its function."""

    def run(self) -> list[nodes.Node]:
        from dref_django.templatetags import dref

        sections: list[nodes.Node] = []
        for name in dref.register.tags:
            function = getattr(dref, name)
            section = nodes.section(ids=[f"tag-{name}"])
            section += nodes.title(text=f"{{% {name} %}}")
            if arguments := [each for each in signature_of(function).parameters if each not in NO_ARGUMENTS]:
                section += nodes.literal_block(text=" ".join([name, *arguments]), language="text")
            section += self.parse_text_to_nodes(inspect.getdoc(function) or "")
            sections.append(section)
        return sections


def setup(app: Sphinx) -> None:
    app.connect("autodoc-process-signature", spell_options_out)
    app.add_directive("dref-commands", Commands)
    app.add_directive("dref-tags", Tags)
