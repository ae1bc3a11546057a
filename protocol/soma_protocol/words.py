"""Split text into the words that knowledge is indexed and searched by.

An identifier such as `getUserById` or `get_user_by_id` yields its joined form and its parts, so
either style finds the other. Chinese, Japanese and Korean yield overlapping character pairs,
because they have no spaces or attach particles to words. Thai, Lao, Khmer and Burmese have no
spaces either, but few letters, so they yield triples. Stop words are indexed, but they are not
content words. Stemming is left to the full-text index.

Homes store these words, so a change to `expand_for_index` requires rebuilding their indexes.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from functools import cache

from soma_protocol.records import NamedTuple

# English function words, the remains of contractions, and words that only frame a request.
_STOP_WORD_TEXT = """
    a about actually after again all also am an and another any anybody anyone anything anyway are
    aren as at be because been before being both but by can cannot could couldn d did didn do does
    doesn doing don each either else even ever every for from had hadn has hasn have haven having he
    hello her here hey hi him his how however i if in into is isn it its itself just know let ll m
    may maybe me might more most much must my myself no nor not now of oh ok okay on one only onto
    or other our ours own please quite rather re really s shall she should shouldn so some somebody
    someone something still such t than thank thanks that the their them then there these they this
    those though thus to too up upon us ve very via was wasn we were weren what whatever when where
    whether which while who whom whose why will with within won work working works would wouldn
    yes yet you your
"""
# The most frequent German, French, Spanish and Portuguese ones that mean nothing in programming.
_OTHER_STOP_WORD_TEXT = """
    auf das dem den der ein eine einen für ich ist nicht und von welche welchen wie wir wird zu
    avec dans du est et la le les pour que quel quelle qui sur un une
    como cómo el las los não para por qué se uma una
"""
STOP_WORDS = frozenset((_STOP_WORD_TEXT + _OTHER_STOP_WORD_TEXT).split())

# Hangul, kana and Han characters.
_CJK = "\u3040-\u30fa\u30fc-\u30ff\u3400-\u9fff\uac00-\ud7a3\uf900-\ufaff\U00020000-\U0003ffff"
# The letters and combining marks of Thai, Lao, Burmese and Khmer, without digits and punctuation.
_UNSPACED = "\u0e01-\u0e3a\u0e40-\u0e4e\u0e81-\u0ece\u1000-\u103f\u1780-\u17d3"
_FIRST_UNSPACED, _LAST_UNSPACED = _UNSPACED[0], _UNSPACED[-1]
# Chinese question words and particles. A pair that overlaps one of them is not a word.
_CHINESE_STOP_WORDS = "为什么|什么|怎么样|怎么|怎样|如何|哪个|哪里|我们|请问|[的了吗呢是]"
_HIRAGANA = "[\u3040-\u309f]"
_WORD = re.compile(r"\w+")
# Underscores, and the case changes in `getUser` and `HTTPServer` but not in `URLs`.
_PART_BOUNDARY = re.compile(r"_+|(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z](?!s\b)[a-z])")


class Word(NamedTuple):
    """A word of a text, in lower case.

    Attributes:
        text: The word. For an identifier, its parts joined without underscores.
        parts: The parts of an identifier that are not stop words.
        is_code: Whether it is spelled like a name in code, rather than like `GitHub`.
    """

    text: str
    parts: tuple[str, ...] = ()
    is_code: bool = False


def expand_for_index(text: str) -> str:
    """Return all the words under which a text is indexed, separated by spaces."""
    words: list[str] = []
    for token in _iter_tokens(text):
        if _is_cjk(token):
            # Single characters are indexed too, because some words have only one.
            words += [*token, *_list_pairs(token)]
        elif _is_unspaced(token):
            words += [*_list_pairs(token), *_list_triples(token)]
        elif len(parts := _split_identifier(token)) > 1:
            words += ["".join(parts), *parts]
        else:
            words += parts
    return " ".join(words)


def list_derived_words(text: str) -> list[str]:
    """Return the results of `expand_for_index` that a split at spaces and punctuation misses."""
    # Most words are letters in lower case, and splitting them would take most of the time.
    words = text.split()
    text = " ".join(
        [each for each in words if "_" in each or not (each.isascii() and each[1:].islower())]
    )
    plain = set(re.findall(rf"(?:[^\W_]|[{_UNSPACED}])+", text))
    return [word for word in expand_for_index(text).split() if word not in plain]


def list_word_marks() -> str:
    """Return the combining marks that are parts of words, at which an index must not split."""
    characters = map(chr, range(ord(_FIRST_UNSPACED), ord(_LAST_UNSPACED) + 1))
    return "".join(each for each in characters if _is_unspaced(each) and not each.isalnum())


def split_words(text: str, *, keep_stop_words: bool = False) -> list[Word]:
    """Return a text's content words in order, with repetitions.

    Args:
        text: Any text.
        keep_stop_words: Whether to return the stop words as well.
    """
    words: list[Word] = []
    for token in _iter_tokens(text):
        if _is_cjk(token):
            pairs = (_list_pairs(token) or [token]) if keep_stop_words else _split_cjk(token)
            words += map(Word, pairs)
            continue
        if _is_unspaced(token):
            words += map(Word, _list_triples(token))
            continue
        parts = [part.lower() for part in _split_identifier(token)]
        if len(parts) > 1:
            content_parts = tuple(part for part in parts if part not in STOP_WORDS)
            is_code = "_" in token or token[:2].islower() or len(parts) > 2
            words.append(Word("".join(parts), content_parts, is_code))
        elif parts and (keep_stop_words or parts[0] not in STOP_WORDS):
            words.append(Word(parts[0]))
    return words


def split_query(text: str) -> list[str]:
    """Return the distinct words to search for. Stop words count only if there are no others."""
    words = split_words(text) or split_words(text, keep_stop_words=True)
    return list(dict.fromkeys(term for word in words for term in (word.text, *word.parts)))


def _iter_tokens(text: str) -> Iterator[str]:
    """Yield the runs of word characters, with scripts without spaces apart from the others."""
    if text.isascii():
        yield from _WORD.findall(text)
        return
    # These two ligatures expand to whole phrases, which would multiply the work on a hostile text.
    text = text.replace("\ufdfa", " ").replace("\ufdfb", " ")
    pattern = rf"[{_UNSPACED}]+|[^\W{_UNSPACED}]+"
    for token in re.findall(pattern, unicodedata.normalize("NFKC", text)):
        if token.isascii() or max(token) < "\u3040":
            yield token
        else:
            yield from filter(None, _compile_cjk_run().split(token))


@cache
def _compile_cjk_run() -> re.Pattern[str]:
    """Compile the pattern on first use, because its large ranges take milliseconds."""
    return re.compile(f"([{_CJK}]+)")


def _is_cjk(token: str) -> bool:
    return token[0] >= "\u3040" and _compile_cjk_run().match(token) is not None


def _is_unspaced(token: str) -> bool:
    return token[0] >= _FIRST_UNSPACED and re.match(f"[{_UNSPACED}]", token) is not None


def _list_triples(run: str) -> list[str]:
    return [run[start : start + 3] for start in range(len(run) - 2)] or [run]


def _split_identifier(token: str) -> list[str]:
    if "_" not in token and token[1:].islower():
        return [token]
    return [part for part in _PART_BOUNDARY.split(token) if part]


def _list_pairs(run: str) -> list[str]:
    return [run[start : start + 2] for start in range(len(run) - 1)]


def _split_cjk(run: str) -> list[str]:
    """Return the character pairs of a run, without Chinese and Japanese function words."""
    # Next to other scripts, hiragana mostly spells particles and endings.
    pieces = re.split(f"{_CHINESE_STOP_WORDS}|{_HIRAGANA}+", run)
    return [pair for piece in pieces if piece for pair in _list_pairs(piece) or [piece]]
