"""The folder of the certificates for Redis behind TLS."""

from pathlib import Path
from typing import Final

TLS: Final = Path(__file__).parents[2] / "data" / "tls"
