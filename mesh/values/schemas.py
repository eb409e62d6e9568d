"""Inspects pydantic's core schemas, and builds the validator for messages from one."""

import dis
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from functools import cached_property, partial
from importlib import import_module
from typing import Any, TypeAlias

Schema: TypeAlias = dict[str, Any]
RECORDS = ("model-fields", "dataclass-args", "typed-dict")
"""The schemas that have named fields."""
ANY: Schema = {"type": "any"}
_WRAPPERS = {"json-or-python": "json_schema", "lax-or-strict": "lax_schema", "call": "arguments_schema"}
"""For these types of schema, the key of the inner schema that gets the input. Other wrappers use the key `schema`."""
_PLAIN = frozenset(
    {"none", "bool", "int", "float", "str", "bytes", "decimal", "uuid", "url", "literal", "enum"}
    | {"datetime", "date", "time", "timedelta"}
    | {"union", "nullable", "list", "set", "frozenset", "tuple", "dict"}
)
_DATA_KEYS = ("default", "expected", "members", "metadata")
"""The keys under which a schema has the application's values instead of further schemas."""
_python_input: ContextVar[Any] = ContextVar("python_input")


class Validator:
    """pydantic's validator for a type, changed to read the fields of a finished object.

    pydantic expects the arguments of a constructor. But a message also has the fields with `init=False`, and it has
    names in place of those aliases that `ModelReader` cannot restore, such as an `AliasPath`.

    Args:
        adapter: the type's `TypeAdapter`.
        schema: its core schema, or one that replaces it.
        definitions: the schemas to which others refer.
        rivals: the unions of which several alternatives may accept the same value.
    """

    def __init__(
        self, adapter: Any, schema: Schema, definitions: dict[str, Schema], *, rivals: list[Schema]
    ) -> None:
        # `by_name` is unsafe if a key is the alias of one field and the name of another, because it would fill both.
        schemas = list(schemas_in(adapter.core_schema))
        has_rivals = not all(_agrees_on_keys(union, definitions) for union in rivals)
        accepts_names = not _has_ambiguous_keys(schemas, has_rivals=has_rivals)
        has_aliases = any("validation_alias" in schema for schema in schemas)
        self.needs_aliases = has_aliases and (not accepts_names or _loses_names(schemas, definitions))
        """Whether the names of fields have to be replaced with their aliases first."""
        major, minor = sys.modules["pydantic"].VERSION.split(".")[:2]
        has_option = (int(major), int(minor)) >= (2, 11)
        options = {"by_name": True} if accepts_names and has_option else {}

        schema = rewrite(schema, _accept_all_fields)
        if accepts_names and not has_option:
            schema = rewrite(schema, _accept_names)
        validator = adapter.validator
        if schema != adapter.core_schema:
            validator = import_module("pydantic_core").SchemaValidator(rewrite(schema, _prevent_reuse))
        self.validate_python = partial(validator.validate_python, **options)
        self.validate_json = partial(validator.validate_json, **options)
        self._options = options
        self._schema = rewrite(schema, _prevent_reuse)

    def validate_in_json_mode(self, value: Any, *, strict: bool | None = None) -> Any:
        """Validate a value that has no JSON form, but tell the application's validators that it is JSON."""
        token = _python_input.set(value)
        try:
            return self._json_mode_validator.validate_json("null", strict=strict, **self._options)
        finally:
            _python_input.reset(token)

    @cached_property
    def _json_mode_validator(self) -> Any:
        core = import_module("pydantic_core")
        run_before = core.core_schema.no_info_before_validator_function
        return core.SchemaValidator(run_before(lambda _: _python_input.get(), self._schema))


def schema_of(kind: Any) -> Schema:
    """Return the core schema of one of pydantic's classes."""
    try:
        return dict(kind.__pydantic_core_schema__)
    except AttributeError, TypeError, RuntimeError:
        return {}  # The class is complete only as a part of another, whose schema then includes it.


def schemas_in(
    part: Any, *, enters_records: bool = True, skips: tuple[str, ...] = _DATA_KEYS
) -> Iterator[Schema]:
    """Yield a schema and each schema within it, including those of serializers."""
    if isinstance(part, dict):
        is_schema = isinstance(part.get("type"), str)
        if is_schema:
            yield part
        if not enters_records and part.get("type") in RECORDS:
            return
        part = [item for key, item in part.items() if not (is_schema and key in skips)]
    if type(part) in (list, tuple):
        for item in part:
            yield from schemas_in(item, enters_records=enters_records, skips=skips)


def definitions_in(schemas: Iterable[Schema]) -> dict[str, Schema]:
    """Return the schemas to which others may refer."""
    return {schema["ref"]: schema for schema in schemas if "ref" in schema}


def reachable_schemas(
    schema: Schema, definitions: dict[str, Schema], *, enters_records: bool = True
) -> Iterator[Schema]:
    """Yield the schemas that may get the input of a schema or a part of it, also through references."""
    skips = (*_DATA_KEYS, "definitions", "serialization")
    followed = set()
    pending = [schema]
    while pending:
        for part in schemas_in(pending.pop(), enters_records=enters_records, skips=skips):
            yield part
            is_indirect = part["type"] in ("definition-ref", "function-plain")
            inner = inner_schema(part, definitions) if is_indirect else part.get("extras_schema")
            if inner is not None and id(inner) not in followed:
                followed.add(id(inner))
                pending.append(inner)


def input_schemas(field: Schema) -> list[Schema]:
    """Return the schemas that validate the values of a field, down to the next class."""
    return list(schemas_in(field, enters_records=False, skips=(*_DATA_KEYS, "serialization", "keys_schema")))


def inner_schema(schema: Schema, definitions: dict[str, Schema]) -> Schema | None:
    """Return the schema to which a schema passes its input, if any."""
    match schema["type"]:
        case "definition-ref":
            return definitions.get(schema["schema_ref"], ANY)
        case "chain":
            first: Schema = schema["steps"][0]
            return first
        case "function-plain":
            # The validator replaces the annotated type, which only its serializer still has.
            annotated: Schema = schema.get("serialization", {}).get("schema", ANY)
            return annotated
        case "json":
            return None
    return schema.get(_WRAPPERS.get(schema["type"], "schema"))


def has_own_init(record: Schema) -> bool:
    """Return whether pydantic passes the input of a class to an `__init__` of the application."""
    if not record.get("custom_init"):
        return False
    # SQLModel gives each class an `__init__` that parses nothing, and SQLAlchemy wraps that of a table.
    init = record["cls"].__init__
    module: str = getattr(init, "_sa_original_init", init).__module__
    return module != "sqlmodel.main"


def is_plain(schema: Schema) -> bool:
    """Return whether a schema neither runs the application's code nor accepts a model."""
    return all(part["type"] in _PLAIN for part in schemas_in(schema))


def allows_unknown_keys(schema: Schema) -> bool:
    """Return whether the values of a schema may have any key, and anything under it."""
    extras = schema.get("extra_behavior"), schema.get("config", {}).get("extra_fields_behavior")
    return schema["type"] in ("any", "dict", "function-plain") or "allow" in extras


def reads_names(config: dict[str, Any]) -> bool:
    """Return whether a class with this configuration reads the names of its fields, even if they have aliases."""
    return bool(config.get("validate_by_name") or config.get("populate_by_name"))


def fields_in(schema: Schema) -> dict[str, Schema]:
    """Return the fields of the schema of a model, a dataclass or a `TypedDict`, by their names."""
    fields = schema["fields"]
    return fields if isinstance(fields, dict) else {field["name"]: field for field in fields}


def all_fields(schemas: Iterable[Schema]) -> list[tuple[str, Schema]]:
    """Return the names and the fields of those schemas that have fields."""
    return [item for schema in schemas if schema["type"] in RECORDS for item in fields_in(schema).items()]


def is_required(field: Schema) -> bool:
    """Return whether a field must be in the input."""
    return bool(field.get("required", True) and field["schema"]["type"] != "default")


def alias_of(field: Schema) -> str | None:
    """Return the key under which a field is read, if it has an alias that is not a path."""
    alias = field.get("validation_alias", [])
    if isinstance(alias, str):
        return alias
    paths = alias if alias and isinstance(alias[0], list) else [alias]
    keys: list[str] = [path[0] for path in paths if len(path) == 1]
    return (
        field["serialization_alias"] if field.get("serialization_alias") in keys else next(iter(keys), None)
    )


def _loses_names(schemas: list[Schema], definitions: dict[str, Schema]) -> bool:
    """Return whether a field with an alias is given to code that expects the alias, or that loses `by_name`."""
    for schema in schemas:
        restarts = schema["type"] in ("function-before", "function-wrap", "function-plain", "generator")
        runs_code = restarts or schema.get("custom_init") or callable(schema.get("discriminator"))
        if runs_code and any("validation_alias" in part for part in reachable_schemas(schema, definitions)):
            return True
    return False


def _agrees_on_keys(union: Schema, definitions: dict[str, Schema]) -> bool:
    """Return whether each name has one alias throughout a union, so that names and aliases choose alike."""
    schemas = list(reachable_schemas(union, definitions))
    fields = [(name, field.get("validation_alias", name)) for name, field in all_fields(schemas)]
    if fields and any(map(allows_unknown_keys, schemas)):
        return False
    if len({reads_names(schema["config"]) for schema in schemas if "config" in schema}) > 1:
        # Some alternatives accept field names and others do not, so names would change the choice.
        return False
    if not all(isinstance(key, str) for _, key in fields):
        return False
    keys = dict(fields)
    return all(key == keys[name] and (key == name or key not in keys) for name, key in fields)


def _has_ambiguous_keys(schemas: list[Schema], *, has_rivals: bool) -> bool:
    """Return whether the name of a field may mean another field, of its own class or of an alternative to it."""
    has_path = any(
        "validation_alias" in field and alias_of(field) is None for _, field in all_fields(schemas)
    )
    # An `AliasPath` can be filled only with `by_name`, so a class with one must use that despite the ambiguity.
    if has_rivals and not has_path:
        return True
    records = [fields_in(schema) for schema in schemas if schema["type"] in RECORDS]
    return any(
        alias_of(field) in fields.keys() - {name} for fields in records for name, field in fields.items()
    )


def runs_application_code(schema: Schema) -> bool:
    """Return whether a schema is a validator or a serializer whose function is not one of pydantic's own."""
    if not schema["type"].startswith("function-"):
        return False
    function = schema["function"]
    if isinstance(function, dict):
        function = function["function"]
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    return not module.startswith("pydantic.")


def depends_on_dump(serializer: Schema) -> bool:
    """Return whether a serializer runs only for JSON, or can ask which dump it runs for."""
    default = "json" if serializer["type"] in ("format", "to-string") else "always"
    is_only_for_json = serializer.get("when_used", default).startswith("json")
    has_info = serializer.get("info_arg", False) and runs_application_code(serializer)
    return is_only_for_json or (has_info and _may_use_info(serializer["function"]))


def _may_use_info(function: Any) -> bool:
    """Return whether a serializer may use its last required parameter. Many only declare it."""
    if not inspect.isfunction(function) or function.__code__.co_flags & inspect.CO_VARARGS:
        return True
    code = function.__code__
    name = code.co_varnames[code.co_argcount - len(function.__defaults__ or ()) - 1]
    # An operand may be a tuple, because one instruction can load two variables.
    operands = [instruction.argval for instruction in dis.get_instructions(code)]
    return any(name in (operand if isinstance(operand, tuple) else (operand,)) for operand in operands)


def parses_input(schema: Schema) -> bool:
    """Return whether a schema hands the application its input before pydantic has converted it."""
    return schema["type"] != "function-after" and runs_application_code(schema)


def decodes_text(schema: Schema) -> bool:
    """Return whether a schema is that of `Base64Bytes` or another `EncodedBytes`."""
    function = schema["function"]
    owner = getattr(function["function"], "__self__", None) if isinstance(function, dict) else None
    return isinstance(owner, sys.modules["pydantic"].EncodedBytes)


def rewrite(part: Any, change: Callable[[Schema], Schema]) -> Any:
    """Return a copy of a schema, with `change` applied to it and to each schema within it."""
    if type(part) in (list, tuple):
        return type(part)(rewrite(item, change) for item in part)
    if not isinstance(part, dict):
        return part
    # This dict is not a schema: its keys are the names of fields, or the tags of a union.
    if not isinstance(part.get("type"), str):
        return {key: rewrite(item, change) for key, item in part.items()}
    return change({key: item if key in _DATA_KEYS else rewrite(item, change) for key, item in part.items()})


def _accept_all_fields(schema: Schema) -> Schema:
    is_omitted = schema["type"] == "dataclass-field" and schema.get("init") is False
    return schema | {"init": True} if is_omitted else schema


def _accept_names(schema: Schema) -> Schema:
    return schema | {"populate_by_name": True} if schema["type"] in RECORDS else schema


def _prevent_reuse(schema: Schema) -> Schema:
    """Mark a dataclass as generic, because pydantic would otherwise ignore its schema and use its own validator."""
    if schema["type"] != "dataclass":
        return schema
    return {"generic_origin": schema["cls"]} | schema
