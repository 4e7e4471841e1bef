"""Reads the products from the package's data file."""

from pathlib import Path

from pydantic import TypeAdapter

from shop.models import Catalog


def load_catalog() -> Catalog:
    text = Path(__file__).with_name("catalog.json").read_text(encoding="utf-8")
    return TypeAdapter(Catalog).validate_json(text)
