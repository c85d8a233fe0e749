"""One small site under every common way to run Django, on every backend that several processes share."""
