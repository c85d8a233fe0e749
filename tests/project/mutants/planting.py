"""Rewrites a module so that it has all its bugs at once, each behind a call of `switch.py`."""

import ast
import re

DANGEROUS = re.compile(r"\b(kill\w*|terminate|\w*_signal|unlink|rmtree|rmdir|os\.remove|bind|getaddrinfo|socket)\(")
BOUNDARIES = {ast.Lt: ("lt", "le"), ast.LtE: ("le", "lt"), ast.Gt: ("gt", "ge"), ast.GtE: ("ge", "gt")}


def call(function, *arguments):
    texts = [ast.unparse(each) if isinstance(each, ast.AST) else repr(each) for each in arguments]
    return ast.parse(f"_bugs.{function}({', '.join(texts)})", mode="eval").body


def planted(path, bugs):
    """Returns the module's new source. Appends a description of each bug to `bugs`, which are numbered from 1."""

    def number(line, description):
        bugs.append(f"{path}:{line}: {description}")
        return len(bugs)

    def forced(node, constants, line, text):
        for constant in constants:
            node = call("condition", number(line, f"{text}  ->  {constant}"), node, constant)
        return node

    def rewritten(node, constants=(), is_in_function=False):
        if not isinstance(node, ast.AST) or isinstance(node, ast.Constant | ast.Assert | ast.JoinedStr):
            return node
        is_in_function |= isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        if is_in_function and (found := DANGEROUS.search(ast.unparse(node))):
            print(f"{path}: no bug is planted in {node.name}(), because it calls {found[1]}().", flush=True)
            return node
        texts = [ast.unparse(each) for each in (node, *ast.iter_child_nodes(node)) if isinstance(each, ast.expr)]
        drops = {"test": [False] if isinstance(node, ast.While) else [False, True], "ifs": [True], "guard": [True]}
        for name, child in ast.iter_fields(node):
            children = child if isinstance(child, list) else [child]
            children = [rewritten(each, drops.get(name, ()), is_in_function) for each in children]
            setattr(node, name, children if isinstance(child, list) else children[0])
        if not is_in_function or not isinstance(node, ast.expr):
            return node
        if isinstance(node, ast.BoolOp):  # its halves are dropped one by one instead
            constants = [each for each in constants if each is not isinstance(node.op, ast.And)]
        return forced(with_bugs(node, node.lineno, *texts), constants, node.lineno, texts[0])

    def with_bugs(node, line, text, *parts):
        match node:
            case ast.BoolOp(op, [*first, last]):
                neutral = isinstance(op, ast.And)
                first = [forced(each, [neutral], line, f"half {parts[at]}") for at, each in enumerate(first)]
                bug = number(line, f"half {parts[-1]}  ->  {neutral}")
                whole = ast.BoolOp(op, [*first, call("either", bug, last, neutral)])
                return ast.IfExp(call("either", bug, False, True, False), ast.BoolOp(op, first), whole)
            case ast.Compare(left, ops, others) if all(type(op) in BOUNDARIES for op in ops):
                calls = []
                for op, one, other in zip(ops, [left, *others], others, strict=False):
                    bug = number(line, f"{text}  ->  off by one at {parts[len(calls) + 1]}")
                    calls.append(call("boundary", bug, *BOUNDARIES[type(op)], one, other))
                return ast.BoolOp(ast.And(), calls)
            case ast.Call(ast.Name("min" | "max"), [_, _, *_]):
                numbers = [number(line, f"{text}  ->  {part}") for part in parts[1:]]
                return call("extreme", numbers, node.func, *(ast.List([each]) for each in node.args), *node.keywords)
        return node

    tree = rewritten(ast.parse(path.read_text()))
    tree.body.insert(1, ast.parse("import tests.project.mutants.switch as _bugs"))
    return ast.unparse(tree)
