"""The base layer: commands and their meaning, codecs, clocks and threads. It depends on no back end."""
