"""The limits that this extension's chapter of the specification lists under the same names."""

summary_bytes_max = 512 * 1024
summary_alerts_max = 5
summary_topics_max = 64
summaries_max = 256  # Per bundle.
bundle_bytes_max = 1024 * 1024
