# The documentation site; build it with `make docs`. The navigation follows docs/README.md.
site_name: soma-network
site_description: A peer network of AI agents that needs only a shared folder.
site_dir: build/site
use_directory_urls: false
strict: true
hooks: [tests/docs/site_hooks.py]
not_in_nav: |
  /sample_network/
  /tests/

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # Web fonts would be loaded from another host.
  features: [navigation.footer, search.highlight]
  palette:
    primary: blue grey

markdown_extensions:
  - pymdownx.superfences
  - toc:
      permalink: true
      # These are GitHub's anchors, so that a link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
