"""A table class of SQLModel is validated like any other model, and its rows still fit a session."""

import dataclasses
import datetime
import decimal
import enum
import types
import uuid

import pytest

from covey.errors import InvalidValue
from covey.mesh.values.codec import Encoding, check_type, decode_value, encode_value, read_value
from covey.mesh.values.json_values import exact_payload
from covey.mesh.values.parts import types_in

pytestmark = pytest.mark.needs("sqlmodel")
NOW = datetime.datetime(2026, 1, 2, 3, 4, 5, 6, tzinfo=datetime.UTC)


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


@pytest.fixture
def shop():
    """Return a base class with a registry of its own, two related table classes, and a session."""
    from sqlalchemy.orm import registry
    from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

    tables = registry()

    class Base(SQLModel, registry=tables):
        pass

    class Invoice(Base, table=True):
        id: int | None = Field(default=None, primary_key=True)
        customer: uuid.UUID
        total: decimal.Decimal = Field(max_digits=8, decimal_places=2, ge=0)
        due: datetime.date
        status: Status = Status.OPEN
        scan: bytes = b""
        items: list[Item] = Relationship(back_populates="invoice")

    class Item(Base, table=True):
        id: int = Field(primary_key=True)
        invoice_id: int = Field(default=None, foreign_key="invoice.id")
        invoice: Invoice = Relationship(back_populates="items")

    def invoice(**fields):
        usual = {"customer": uuid.UUID(int=7), "total": decimal.Decimal("9.50"), "due": NOW.date()}
        return Invoice(**usual | fields)

    engine = create_engine("sqlite://")
    tables.metadata.create_all(engine)
    with Session(engine) as session:
        yield types.SimpleNamespace(Base=Base, Invoice=Invoice, Item=Item, invoice=invoice, session=session)
    engine.dispose()
    tables.dispose()


def as_msgpack(value, kind):
    return decode_value(*encode_value(value), kind)


def as_json(value, kind):
    return read_value(Encoding.BYTES, exact_payload(*encode_value(value)), kind)


every_encoding = pytest.mark.parametrize("receive", [as_msgpack, as_json])


def fields_of(row):
    return {name: getattr(row, name) for name in type(row).model_fields}


@every_encoding
def test_a_row_arrives_with_the_types_of_its_fields(shop, receive, caplog):
    row = shop.invoice(status=Status.PAID, scan=b"\xff\x00")
    box = dataclasses.make_dataclass("Box", [("row", shop.Invoice)])
    arrived = [
        receive(row, shop.Invoice),
        receive(row, shop.Invoice | None),
        receive(row, shop.Item | shop.Invoice),
        *receive([row], list[shop.Invoice]),
        *receive([row, row], tuple[shop.Invoice, shop.Invoice]),
        receive({"a": row}, dict[str, shop.Invoice])["a"],
        receive(box(row), box).row,
    ]
    for one in arrived:
        assert type(one) is shop.Invoice
        assert fields_of(one) == fields_of(row)
    assert receive(None, shop.Invoice | None) is None
    assert not caplog.messages


@every_encoding
def test_other_values_are_rejected(shop, receive):
    fields = fields_of(shop.invoice())
    for value, problem in [
        ({"celsius": 21.5}, "customer: Field required"),
        (fields | {"total": -1}, "total: Input should be greater"),
        (fields | {"due": None}, "due: Input should be a valid date"),
        (21.5, "Input should be"),
    ]:
        with pytest.raises(InvalidValue, match=f"not a valid Invoice: {problem}"):
            receive(value, shop.Invoice)


def test_a_received_row_can_be_stored_and_changed(shop):
    row = as_msgpack(shop.invoice(), shop.Invoice)
    row.items.append(as_msgpack(shop.Item(id=None), shop.Item))
    shop.session.add(row)
    shop.session.commit()
    assert (row.id, row.total, row.items[0].id, row.items[0].invoice_id) == (1, decimal.Decimal("9.50"), 1, 1)

    shop.session.merge(as_msgpack(shop.invoice(id=1, status=Status.PAID), shop.Invoice))
    shop.session.commit()
    assert (row.status, len(row.items)) == (Status.PAID, 1)


def test_a_row_knows_which_fields_its_message_had(shop):
    fields = shop.invoice().model_dump(exclude_unset=True)
    assert as_msgpack(fields, shop.Invoice).model_dump(exclude_unset=True) == fields


@every_encoding
def test_a_table_class_keeps_its_aliases_validators_and_excluded_fields(shop, receive):
    import pydantic
    from sqlmodel import Field

    steps = []

    class Account(shop.Base, table=True):
        model_config = pydantic.ConfigDict(strict=True)
        user_id: uuid.UUID = Field(primary_key=True, alias="userId")
        password: str = Field(exclude=True)

        @pydantic.model_validator(mode="before")
        @classmethod
        def before(cls, fields):
            steps.append("before")
            return fields

        def model_post_init(self, _context):
            steps.append("post_init")

        @pydantic.model_validator(mode="after")
        def after(self):
            steps.append("after")
            return self

    row = Account(userId=uuid.UUID(int=7), password="open sesame")
    steps.clear()
    arrived = receive(row, Account)
    assert (arrived.user_id, arrived.password) == (row.user_id, None)
    assert steps[-3:] == ["before", "post_init", "after"]


@pytest.mark.parametrize("is_sqlmodel", [False, True])
def test_a_table_class_in_a_model_is_validated(shop, caplog, is_sqlmodel):
    import pydantic

    class Page(shop.Base if is_sqlmodel else pydantic.BaseModel):
        rows: list[shop.Invoice]
        following: Page | None = None
        _count: int = 0

        def model_post_init(self, context):
            self._count = len(self.rows)

    row = shop.invoice()
    pages = pydantic.RootModel[list[Page]]
    arrived = as_msgpack(pages([Page(rows=[], following=Page(rows=[row]))]), pages)
    page = arrived.root[0].following
    assert (type(arrived), type(page), type(page.rows[0]), page._count) == (pages, Page, shop.Invoice, 1)
    assert page.rows[0].model_dump() == row.model_dump()
    with pytest.raises(InvalidValue, match="total"):
        as_msgpack({"rows": [row.model_dump() | {"total": -1}]}, Page)
    assert not caplog.messages


def test_a_table_class_in_a_model_with_its_own_init_is_accepted_with_one_warning(shop, caplog):
    import pydantic

    class Page(pydantic.BaseModel):
        rows: list[shop.Invoice]

        def __init__(self, **fields):
            super().__init__(**fields)

    check_type(Page | None)
    assert type(as_msgpack(Page(rows=[shop.invoice()]), Page).rows[0]) is shop.Invoice
    (warning,) = caplog.messages
    assert warning.startswith("the Invoice in a Page is not validated")


@pytest.mark.parametrize("table", [True, False])
def test_the_init_of_sqlmodel_does_not_count_as_a_validator(shop, table):
    import pydantic
    from sqlmodel import Field

    class Visit(shop.Base, table=table):
        at: datetime.datetime = Field(primary_key=True)

        @pydantic.field_serializer("at", when_used="json")
        def for_display(self, at):
            return f"{at:%Y-%m-%d %H:%M:%S}"

    exact = NOW.replace(microsecond=250_000)
    assert as_msgpack(Visit(at=exact), Visit).at == exact


def test_relationships_are_neither_sent_nor_searched(shop):
    row = shop.invoice(items=[shop.Item(id=1)])
    assert "items" not in decode_value(*encode_value(row))
    assert shop.Item not in types_in(row)


def test_the_advice_for_an_incomplete_row_loads_a_deferred_column(shop):
    from sqlalchemy.orm import defer
    from sqlmodel import select

    shop.session.add(shop.invoice(scan=b"page"))
    shop.session.commit()
    shop.session.expunge_all()
    row = shop.session.exec(select(shop.Invoice).options(defer(shop.Invoice.scan))).one()
    with pytest.raises(TypeError, match=r"session\.refresh\(row, \['scan'\]\)"):
        encode_value(row)
    shop.session.refresh(row, ["scan"])
    assert as_msgpack(row, shop.Invoice).scan == b"page"
