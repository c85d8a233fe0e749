"""Live pages: refs on web pages that are kept current.

A change goes from the hub through `fanout` (encoded once per process) into the `outbox` of each page that watches it,
and over a websocket or Server-Sent Events to dref.js.

    messages       wire, view, frames          docs/internals/protocol.md describes the protocol
    delivery       fanout, outbox, derived
    logs           log_feed (encoded once per process), follows (the places of one page)
    permissions    policy, rights, origin, sessions, database, tickets, refusals
    one page       connection, watches, writes, rooms
    transports     consumers and routing (need the extra `channels`), sse, mixin (for a project's own consumers)
    flags          flags (for the visitor of a page), ofrep (for clients of OpenFeature)
    others         render (for the template tags), limits, page_counts
"""
