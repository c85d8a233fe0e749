"""The files that record the API of each release."""

from pathlib import Path

HERE = Path(__file__).parent
RECORDS = sorted((HERE / "api").glob("*.txt"))
