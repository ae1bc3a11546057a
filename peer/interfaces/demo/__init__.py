"""`peer demo`: the `scenes` of a holiday flat, on `machine`s with scripted `agents`.

Its `mail_server`, its `payments` and its owner's `phone` are local `servers`.
"""
