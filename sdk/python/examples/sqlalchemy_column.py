"""An encrypted column type for SQLAlchemy 2. The database stores only ciphertext.

usage: sqlalchemy_column.py DATABASE_URL

Adds two customers and prints every customer. Needs the key `orders`.
"""

from __future__ import annotations

import sys
from typing import Any, Optional

from sqlalchemy import Dialect, LargeBinary, TypeDecorator, create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy.sql import operators

import chancery

# With the cache, many rows share one data key and one request.
client = chancery.Client(cache=chancery.CacheLimits())


class EncryptedText(TypeDecorator[str]):
    """Text that is encrypted with `key`, and bound to the label `column` so that it cannot be moved to another column.

    A column type cannot see the row, so someone who can write to the database can still swap values between rows.
    """

    impl = LargeBinary
    cache_ok = True

    def __init__(self, key: str, column: str) -> None:
        super().__init__()
        self.key = key
        self.column = column

    def process_bind_param(self, value: str | None, dialect: Dialect) -> bytes | None:
        return None if value is None else client.encrypt(self.key, value.encode(), context={"column": self.column})

    def process_result_value(self, value: bytes | None, dialect: Dialect) -> str | None:
        return None if value is None else client.decrypt(value, context={"column": self.column}).decode()

    def coerce_compared_value(self, op: operators.OperatorType | None, value: Any) -> Any:
        # Equal values have different ciphertexts, so a comparison in SQL would silently match nothing.
        raise TypeError(f"the database cannot compare the encrypted column {self.column}")


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    card: Mapped[Optional[str]] = mapped_column(EncryptedText("orders", "customers.card"))  # noqa: UP045 (Python 3.9)


def main(url: str) -> None:
    engine = create_engine(url, hide_parameters=True)  # Keeps plaintext out of logs and exceptions.
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add_all([Customer(name="Ada", card="4111 1111 1111 1111"), Customer(name="Grace", card=None)])
        session.commit()
        for customer in session.scalars(select(Customer).order_by(Customer.id)):
            print(customer.name, customer.card)


if __name__ == "__main__":
    main(sys.argv[1])
