"""Support for ref fields in code that knows nothing of them: any `ModelAdmin`, and snapshots of rows."""
