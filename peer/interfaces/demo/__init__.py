"""`peer demo`: the `scenes` of a shop, on `machine`s with scripted `agents` and a local `shop`."""
