"""The operations of `peer status`."""
