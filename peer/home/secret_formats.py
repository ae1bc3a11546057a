"""The formats of credentials that `peer.home.secrets` recognises.

Only formats with a distinctive prefix or structure are recognised, so that commit ids, hashes and
prose cause no false alarms.

Every message passes through this module. A pattern is therefore compiled only if the text contains
one of the format's literal markers, which ordinary text does not.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

# The prefixes of the secrets that this software generates.
KEY_PREFIX = "soma_key_"
CODE_PREFIX = "soma_code_"
TOKEN_PREFIX = "soma_token_"

_OWN_MARKERS = (KEY_PREFIX, CODE_PREFIX, TOKEN_PREFIX, "c29tYV9rZXlf")
_OWN_SECRET = (
    rf"{KEY_PREFIX}[\w-]{{43,}}|{CODE_PREFIX}[\w-]{{1,64}}\.[\w-]{{50,}}|{TOKEN_PREFIX}[a-z2-7]{{32,}}"
    r"|c29tYV9rZXlf[A-Za-z0-9+/\r\n]{50,}=*"  # A key file in base64.
)
_WORD_START = r"(?<![A-Za-z0-9])"
_PRIVATE_KEY = (
    r"-----BEGIN [A-Z0-9 ]{0,20}PRIVATE KEY(?: BLOCK)?-----"
    # Key material must follow, since documentation often quotes the first line alone.
    r"(?:(?:[ \t\r]|\\r)*(?:\n|\\n)[\s>#\"']*[A-Za-z0-9+/]{3}|\s*[A-Za-z0-9+/]{20})"
    r"[\s\S]*?(?:-----END [A-Z0-9 ]{0,40}-----|\Z)"
)
_PLACEHOLDER_PASSWORD = (
    r"(?i:(?:(?:my|your|the|some|db|api|app|auth|access|client|master)[_-]?){0,2}"
    r"(?:pass(?:word|wd)?|secret|token|key)|changeme|example|redacted)"
    r"|[A-Z]+(?:_[A-Z]+)+"
)
_URL_PASSWORD = (
    rf"://(?P<user>[^\s:/@]{{0,100}}):(?!(?:(?P=user)|{_PLACEHOLDER_PASSWORD})@)"
    r"(?![$%*.\[])(?P<secret>[^\s/@<>{}\"'`]{6,500})@(?!localhost\b|127\.0\.0\.1\b)\w"
)
# A token has a digit and a lower-case letter, unlike names such as `YOUR_API_TOKEN`.
_MIXED_CHARACTERS = r"(?=[\w.~+/=-]{0,60}\d)(?=[\w.~+/=-]{0,60}[a-z])"
_TOKEN_PREFIX_TEXT = """
    ATATT3 HRKU- NRAK- PMAK- dp.pt. dp.st. figd_ fm2_ glc_ glsa_ lin_api_ lsv2_pt_ lsv2_sk_ nfp_
    ntn_ nvapi- ops_eyJ pscale_pw_ pscale_tkn_ pul- r8_ rubygems_ sb_secret_ sbp_ sntrys_ sntryu_
    sq0atp- sq0csp- xkeysib-
"""
_TOKEN_PREFIXES = tuple(_TOKEN_PREFIX_TEXT.split())
_PREFIXED_TOKEN = (
    _WORD_START
    + f"(?:{'|'.join(map(re.escape, _TOKEN_PREFIXES))})"
    # An identifier with such a prefix has no long run of letters and digits.
    + r"(?=[\w+/=-]{0,60}\d)(?=[\w+/=-]{0,60}[A-Za-z0-9]{16})[\w+/=-]{22,}"
)
_ASSIGNED_SECRET = (
    r"(?i:password|passwd|secret|(?<!page)(?<!page_)(?<!next)(?<!next_)token"
    r"|(?:api|secret|access|private)_?key)[\"']?[ \t]*[=:][ \t]*[\"'`]?"
    # The value starts with a long run in which letters and digits alternate. It is neither made of
    # words and numbers, as `base64UrlSha256` is, nor a call.
    r"(?=[^\W_]{0,60}?[A-Za-z]\d{1,60}[A-Za-z]{1,60}\d)"
    r"(?!(?:[A-Za-z][a-z]{2,}(?![a-z])|\d+(?!\d))+\b|[\w.]+\()"
    r"(?P<secret>[^\W_]{12}[^\s\"'`,;&]*)"
)
_SECRET_NAME_PARTS = ("assw", "ASSW", "ecret", "ECRET", "oken", "OKEN", "_key", "Key", "KEY")

# Each entry has a description, literal markers of which a match contains one, and a pattern. If the
# pattern has a group named `secret`, only that part is masked.
_Format = tuple[str, tuple[str, ...], str]
OWN_FORMAT = ("a key, code or token of a peer network", _OWN_MARKERS, _OWN_SECRET)
KEY_FORMATS: tuple[_Format, ...] = (
    OWN_FORMAT,
    ("a private key", ("PRIVATE KEY",), _PRIVATE_KEY),
    (
        "a private key",
        ("LS0tLS1CRUdJTi",),  # A PEM file in base64, as in a kubeconfig file, at each alignment.
        r"LS0tLS1CRUdJTi[A-Za-z0-9+/]{0,24}"
        r"(?:UFJJVkFURSBLRV|BSSVZBVEUgS0VZ|QUklWQVRFIEtFW)[A-Za-z0-9+/]{40,}=*",
    ),
    ("a private key", ("Private-Lines:",), r"Private-Lines: \d+\s+[A-Za-z0-9+/=\s]{40,}"),
    ("an age key", ("AGE-SECRET-KEY-1",), r"AGE-SECRET-KEY-1[0-9A-Z]{58}"),
    (
        "a GitHub token",
        ("ghp_", "gho_", "ghu_", "ghs_", "ghr_", "github_pat_"),
        r"gh[pousr]_[A-Za-z0-9]{30,}|github_pat_[A-Za-z0-9]{20,}\w*",
    ),
    ("a GitLab token", ("glpat-", "glrt-", "gldt-", "glptt-"), r"gl(?:pat|rt|dt|ptt)-[\w-]{20,}"),
    ("an AWS access key", ("AKIA", "ASIA"), rf"{_WORD_START}A[KS]IA[A-Z0-9]{{16}}(?![A-Za-z0-9])"),
    (
        "an AWS secret key",
        ("secret_access_key", "SECRET_ACCESS_KEY", "ecretAccessKey"),
        r"(?i:secret_?access_?key)[\s\"':=]{1,8}(?P<secret>[A-Za-z0-9+/]{40,})",
    ),
    ("an Anthropic key", ("sk-ant-",), r"sk-ant-(?:[a-z]+\d\d-[\w-]{20}|[\w-]{32})[\w-]*"),
    (
        "an API key",
        ("sk-",),
        rf"{_WORD_START}sk-(?:(?:proj|svcacct|admin|or-v1)-[\w-]{{32,}}|[A-Za-z0-9]{{32,}})",
    ),
    ("an API key", ("gsk_", "xai-", "pplx-"), r"(?:gsk_|xai-|pplx-)[A-Za-z0-9]{48,}"),
    (
        "a Google credential",
        ("AIza", "GOCSPX-", "ya29."),
        rf"{_WORD_START}(?:AIza[\w-]{{35,}}|GOCSPX-[\w-]{{28,}}|ya29\.[\w.-]{{50,}})",
    ),
    (
        "an Azure key",
        ("AccountKey=", "SharedAccessKey="),
        r"(?:Account|SharedAccess)Key=(?P<secret>[A-Za-z0-9+/]{43,}=*)",
    ),
    ("a Slack token", ("xox", "xapp-"), r"(?:xox[abeprs]|xapp)-\d[A-Za-z0-9-]{18,}"),
    (
        "a webhook's secret URL",
        ("hooks.slack.com/", "/api/webhooks/"),
        r"(?:hooks\.slack\.com/services/T\w+/B\w+|discord(?:app)?\.com/api/webhooks/\d+)"
        r"/(?P<secret>[\w-]{20,})",
    ),
    ("a Telegram bot token", (":AA",), r"\d{8,12}:AA[\w-]{32,}"),
    (
        "a Stripe key",
        ("k_live_", "k_test_", "whsec_"),
        rf"{_WORD_START}(?:[sr]k_(?:live|test)|whsec)_[A-Za-z0-9]{{20,}}",
    ),
    ("a SendGrid key", ("SG.",), r"SG\.[\w-]{22}\.[\w-]{43,}"),
    ("an npm token", ("npm_",), r"npm_[A-Za-z0-9]{36,}"),
    ("a PyPI token", ("pypi-Ag",), r"pypi-Ag[\w-]{50,}"),
    ("a Hugging Face token", ("hf_",), rf"{_WORD_START}hf_[A-Za-z0-9]{{34,}}"),
    ("a Docker token", ("dckr_pat_",), r"dckr_pat_[\w-]{27,}"),
    ("a DigitalOcean token", ("_v1_",), r"do[opr]_v1_[0-9a-f]{64}"),
    ("a Shopify token", ("shpat_", "shpss_"), r"shp(?:at|ss)_[0-9a-fA-F]{32}"),
    ("a Vault token", ("hvs.",), r"hvs\.[A-Za-z0-9]{20}[\w-]{4,}"),
    ("a Tailscale key", ("tskey-",), r"tskey-[a-z]+-\w{6,20}-\w{20,}"),
    ("a provider's token", _TOKEN_PREFIXES, _PREFIXED_TOKEN),
    ("a Databricks token", ("dapi",), rf"{_WORD_START}dapi[0-9a-f]{{32}}"),
    ("a Terraform token", (".atlasv1.",), r"\.atlasv1\.(?P<secret>[\w=-]{60,})"),
    ("an Azure secret", ("Q~",), r"[\w~.]{3}\dQ~[\w~.-]{31,}"),
    (
        "an authorization header",
        ("uthorization",),
        r"(?i:authorization[\"']?: *[\"']?(?:bearer|basic|token)) +"
        rf"(?P<secret>{_MIXED_CHARACTERS}[\w.~+/=-]{{24,}})",
    ),
    ("a password in a URL", ("@",), _URL_PASSWORD),
)
# The further formats are guesses, which a service's paging tokens and download links match too.
_FORMATS: tuple[_Format, ...] = (
    *KEY_FORMATS,
    (
        "a signed URL",
        ("sig=", "-Signature="),
        r"[?&](?:sig|X-(?:Amz|Goog)-Signature)=(?P<secret>[A-Za-z0-9%+/=]{43,})",
    ),
    ("a JSON Web Token", (".eyJ",), r"(?<![\w-])eyJ[\w-]{10,}\.eyJ[\w-]{10,}\.[\w-]{16,}"),
    ("a password or token", _SECRET_NAME_PARTS, _ASSIGNED_SECRET),
)


def _group_markers() -> dict[str, list[str]]:
    """Group all markers by a character of theirs that is uncommon in prose, if they have one."""
    groups: dict[str, list[str]] = {}
    for _, markers, _ in _FORMATS:
        for marker in markers:
            character = next(filter(marker.__contains__, "_=~@/JKGI-:.AZ"), marker[0])
            groups.setdefault(character, []).append(marker)
    return groups


# Searching for one character is many times faster than searching for a marker.
_MARKERS_BY_CHARACTER = _group_markers()


def locate_formats(
    text: str, formats: Sequence[_Format] = _FORMATS
) -> Iterator[tuple[str, int, int]]:
    """Yield the description, start and end of each credential. They may overlap."""
    if (formats is _FORMATS or formats is KEY_FORMATS) and not _contains_marker(text):
        return
    for description, markers, pattern in formats:
        if not any(map(text.__contains__, markers)):
            continue
        for match in re.finditer(pattern, text, re.ASCII):
            group = "secret" if "secret" in match.re.groupindex else 0
            if not _is_placeholder(match[group]):
                yield description, *match.span(group)


def _contains_marker(text: str) -> bool:
    return any(
        any(map(text.__contains__, markers))
        for character, markers in _MARKERS_BY_CHARACTER.items()
        if character in text
    )


def _is_placeholder(candidate: str) -> bool:
    """Return whether a match is the kind of stand-in that documentation uses."""
    lowered = candidate.lower()
    return lowered.endswith(("xxxxxx", "-here", "_here"))
