"""Lists the bugs that can be planted in a Lua or SQL file. Each bug replaces one part of the text.

A server cannot read `switch.py`, so a file has one bug at a time. To learn which tests can notice a bug, they first run
with a probe in the place of each bug, which writes the bug's number to the server's log.
"""

import re
from dataclasses import dataclass
from itertools import pairwise

TOKEN = re.compile(r"--[^\n]*|'(?:[^'\\]|\\.)*'|\"[^\"]*\"|\$\$|\$?\{\w+\}|[$\w]+|<=|>=|<>|<<|>>|[~=:]=|::|\.\.|\S")
FUNCTION = re.compile(r"CREATE (?:OR REPLACE )?FUNCTION (?P<name>\w+)\(.*?\$\$(?P<body>.*?)\$\$;", re.DOTALL)
DANGEROUS = re.compile(r"\bpg_(?:terminate|cancel)_backend\(")
SIDE_EFFECT = re.compile(r"\b(?:take\(|redis\.|pg_try_|pg_notify|set_config)")
BOUNDARIES = {"<": "<=", "<=": "<", ">": ">=", ">=": ">"}
EXTREMES = {"min", "max", "least", "greatest"}
CONDITIONS = {"if": ["false", "true"], "elseif": ["false", "true"], "while": ["false"]}
CONDITIONS |= {"ELSIF": ["false", "true"], "IF": ["false", "true"], "WHEN": ["false", "true"], "WHERE": ["true"]}
NO_CONDITION = re.compile(r"\d+$|SQLSTATE|OTHERS|insufficient_privilege")  # in `CASE x WHEN 1` and `EXCEPTION WHEN`
ROW_LOCK = re.compile(r"FOR (?:NO KEY )?UPDATE( SKIP LOCKED)?")

LUA_SEPARATORS = ", ; = \n if elseif while then do else end return local in for break"
SQL_SEPARATORS = """, ; := IF ELSIF WHEN THEN ELSE END LOOP BEGIN RETURN SELECT PERFORM FROM WHERE RETURNING ORDER LIMIT
    OFFSET FOR ON AS INTO UNION SET"""
LUA_PROBE = """local reached_bugs = {}
local function dref_reached(number, matters)
  if matters and not reached_bugs[number] then
    reached_bugs[number] = true
    redis.log(redis.LOG_WARNING, 'reached bug ' .. number)
  end
  return true
end
"""
SQL_PROBE = """
CREATE OR REPLACE FUNCTION pg_catalog.dref_reached(number integer, matters boolean) RETURNS boolean
LANGUAGE plpgsql STABLE COST 0.001 AS $$  -- the cheapest condition runs first, before another one ends the query
BEGIN
    IF matters THEN
        RAISE LOG 'reached bug %', number;
    END IF;
    RETURN true;
END
$$"""


@dataclass
class Part:
    """A token, or a pair of brackets with the parts inside. `CASE` and its `END` count as brackets."""

    word: str
    start: int
    end: int
    inside: list


@dataclass
class Bug:
    start: int
    end: int
    replacement: str
    description: str
    matters: str
    """The condition under which the bug has an effect."""
    probed: tuple[int, int]
    """The expression that gets the probe."""
    is_boolean: bool = True


def parsed(text, start, end, is_lua):
    """Returns the parts of `text[start:end]`."""
    stack = [Part("", start, end, [])]
    for token in TOKEN.finditer(text, start, end):
        part = Part(token[0], *token.span(), [])
        parts = stack[-1].inside
        if part.word.startswith("--"):
            continue
        if part.word in (")", "]", "}") or (part.word == "END" and stack[-1].word == "CASE"):
            stack.pop().end = part.end
            continue
        if is_lua and parts and "\n" in text[parts[-1].end : part.start] and part.word not in ("..", "and", "or"):
            parts.append(Part("\n", part.start, part.start, []))
        if parts and (parts[-1].word, part.word) in (("DISTINCT", "FROM"), ("END", "IF"), ("END", "CASE")):
            parts[-1].end = part.end
            continue
        parts.append(part)
        is_statement = part.word == "CASE" and re.match(r"CASE \w+\n", text[part.start :])
        if part.word in ("(", "[", "{", "CASE") and not is_statement:
            stack.append(part)
    return stack[0].inside


def split(parts, separators):
    """Returns the runs of parts between the separators, each with the separator before it."""
    runs = [("", [])]
    is_in_between = False
    for part in parts:
        if part.word == "AND" and is_in_between:
            is_in_between = False
            runs[-1][1].append(part)
        elif part.word in separators:
            runs.append((part.word, []))
        else:
            is_in_between |= part.word == "BETWEEN"
            runs[-1][1].append(part)
    return [(separator, run) for separator, run in runs if run]


def span_of(parts):
    return parts[0].start, parts[-1].end


class Finder:
    """Collects the bugs of one file."""

    def __init__(self, text, is_lua):
        self.text = text
        self.is_lua = is_lua
        self.separators = LUA_SEPARATORS.split(" ") if is_lua else SQL_SEPARATORS.split()
        self.bugs = []

    def source(self, parts):
        start, end = span_of(parts)
        return self.text[start:end]

    def add(self, parts, replacement, change, matters, where, is_boolean=True):
        """`where` is the span of the outermost WHERE around the parts, if there is one."""
        span = span_of(parts)
        description = change.replace("…", self.source(parts))
        if where:  # a probe inside would change the plan, and see only the rows that an index has found
            self.bugs.append(Bug(*span, replacement, description, "true", where))
            return
        if SIDE_EFFECT.search(matters):
            matters = "true"
        self.bugs.append(Bug(*span, replacement, description, matters, span, is_boolean))

    def search(self, parts, where=None):
        for separator, expression in split(parts, self.separators):
            if separator == "WHEN" and NO_CONDITION.match(self.source(expression)):
                continue
            its_where = where
            if separator == "WHERE" and not where:
                its_where = span_of(expression)
            self.drop_conditions(expression, CONDITIONS.get(separator, []), its_where)
            if separator == "WHERE":
                self.drop_row_lock(expression)
            for before, part in pairwise([None, *expression]):
                if part.word == "(" and before and before.word in EXTREMES:
                    self.drop_extreme(before, part, its_where)
                self.search(part.inside, its_where)

    def drop_conditions(self, expression, constants, where):
        for operators, neutral in ((("or", "OR"), "false"), (("and", "AND"), "true")):
            halves = [half for _, half in split(expression, operators)]
            if len(halves) > 1:
                constants = [each for each in constants if each != neutral]  # the halves are dropped one by one
                for half in halves:
                    self.force(half, neutral, "half …", where, is_result=half is halves[-1])
                    self.drop_conditions(half, [], where)
                break
        else:
            self.move_boundary(expression, where)
        for constant in constants:
            self.force(expression, constant, "…", where)

    def force(self, parts, constant, name, where, is_result=False):
        source = self.source(parts)
        if source == "nil":
            return
        if constant == "true":  # the source stays, or PostgreSQL might miss a parameter
            replacement = f"(true or ({source}))"
            matters = f"not ({source})" if self.is_lua else f"({source}) IS NOT true"
        else:
            replacement = f"(false and ({source}))"
            matters = f"({source})" if self.is_lua else f"({source}) IS NOT false"
        if self.is_lua and is_result:  # `a and b` has the value of `b`, not only its truth
            matters = f"({source}) ~= {constant}"
        self.add(parts, replacement, f"{name}  ->  {constant}", matters, where)

    def move_boundary(self, parts, where):
        words = [part.word for part in parts]
        source = self.source(parts)
        for place, word in enumerate(words):
            if word in BOUNDARIES:
                moved = f"{self.source(parts[:place])} {BOUNDARIES[word]} {self.source(parts[place + 1 :])}"
                matters = f"({moved}) {'~=' if self.is_lua else '<>'} ({source})"
                self.add(parts, moved, "…  ->  off by one", matters, where)
        if "BETWEEN" in words:
            value, *limits = (self.source(run) for _, run in split(parts, ("NOT", "BETWEEN", "AND")))
            for limit in limits:
                moved = f"{source} OR {value} = {limit}" if "NOT" in words else f"{source} AND {value} <> {limit}"
                self.add(parts, f"({moved})", f"…  ->  off by one at {limit}", f"{value} = {limit}", where)

    def drop_extreme(self, name, brackets, where):
        arguments = [self.source(argument) for _, argument in split(brackets.inside, ",")]
        if len(arguments) < 2:  # an aggregate
            return
        if self.is_lua:
            name = Part("math", name.start - len("math."), name.end, [])
        source = self.source([name, brackets])
        for argument in arguments:
            replacement = f"({argument})" if self.is_lua else f"(CASE WHEN true THEN {argument} ELSE {source} END)"
            matters = f"{source} {'~=' if self.is_lua else 'IS DISTINCT FROM'} ({argument})"
            self.add([name, brackets], replacement, f"…  ->  {argument}", matters, where, is_boolean=self.is_lua)

    def drop_row_lock(self, condition):
        """Drops the lock of the query that has this WHERE, and also only its SKIP LOCKED."""
        probed = span_of(condition)
        rest = re.compile(r"\s*(?:ORDER BY \S+ )?(?:LIMIT \w+ )?").match(self.text, probed[1])
        if lock := ROW_LOCK.match(self.text, rest.end()):
            for group in (0, 1) if lock[1] else (0,):
                self.bugs.append(Bug(*lock.span(group), "", f"{lock[group]}  ->  nothing", "true", probed))


def live_functions(path):
    """Returns the functions of a migration's script that no later script replaces, as matches of FUNCTION."""
    later = [other.read_text() for other in path.parent.glob("*.sql") if other.name > path.name]
    replaced = {function["name"] for text in later for function in FUNCTION.finditer(text)}
    return [function for function in FUNCTION.finditer(path.read_text()) if function["name"] not in replaced]


def bugs_of(path):
    """Returns the bugs of a file. A statement or function that signals a process gets none."""
    text = path.read_text()
    finder = Finder(text, is_lua=path.suffix == ".lua")
    spans = [(0, len(text))]
    if path.parent.name == "migrations":
        spans = [function.span("body") for function in live_functions(path)]
    for start, end in spans:
        if not DANGEROUS.search(text, start, end):
            finder.search(parsed(text, start, end, finder.is_lua))
    return sorted(finder.bugs, key=lambda bug: bug.start)


def described(path, bug):
    line = path.read_text().count("\n", 0, bug.start) + 1
    return f"{path}:{line}: {' '.join(bug.description.split())}"


def with_bug(text, bug):
    return text[: bug.start] + bug.replacement + text[bug.end :]


def with_probes(text, bugs, is_lua):
    """Returns the text with a probe for each bug. `bugs` maps their numbers to them."""
    insertions = []
    for number, bug in sorted(bugs.items(), key=lambda item: item[1].probed[0] - item[1].probed[1]):  # outer ones first
        probe = f"dref_reached({number}, {bug.matters})"
        opening, closing = (f"({probe} and (", "))") if bug.is_boolean else (f"(CASE WHEN {probe} THEN ", " END)")
        start, end = bug.probed
        insertions.append((start, len(insertions), opening))
        insertions.append((end, -len(insertions), closing))
    for place, _, insertion in sorted(insertions, reverse=True):
        text = text[:place] + insertion + text[place:]
    return LUA_PROBE + text if is_lua else text
