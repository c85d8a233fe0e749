"""Scripts that stop a page's clock and move it forward."""

# The page's clock stands still, until a test adds milliseconds to `now`.
CLOCK = "<script>now = performance.now(); performance.now = () => now</script>"
LATER = "now += 6000"
