"""A first night in twelve real projects, which were chosen before the detection was written.

PyPI: MarkupSafe, tomlkit, humanize and cachetools. npm: fastq and qs. Debian: node-mime-types,
cjson, tinyxml2, golang-github-google-uuid, rust-fnv and libtry-tiny-perl.
"""
