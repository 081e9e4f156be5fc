"""Generates request targets that some server may read as a given path. Each character of a target stands for one byte."""

import random
from urllib.parse import quote

SEPARATORS = [
    "//", "///", "\\", "/\\", "\\/", "%2f", "%2F", "%5c", "%252f", "/%2f", "%c0%af", "%ef%bc%8f", "/./", "/%2e/", "/.;/", "/;/", "/;x=1/",
    "/x/../", "/x/%2e%2e/", "/x/.%2E/", "/x/..;/", "/x/..;y/", "/x//../", "/x/..%2f", "/x%2f..%2f", "/x\\..\\", "/x/y/../../",
    "/x%2fy/../", "/x%3f/../", "/x%23/../", "/x;/../", "/x#/../", "/x/.\t./", "/x/%252e%252e/", "/../", "/%20/", "/.../",
]  # fmt: skip
SEGMENT_ENDINGS = [
    ";", ";x", ";jsessionid=1", ";a=b;c=d", ";x%2fy", ";x\\y", ";%2f..", "%3b", "%3Bx", ".", "%2e", "%20", "%09", "%0a", "%0d", "%00",
    "+", "\t", "\x85", "\xa0", "%a0", "%c2%a0",
]  # fmt: skip
PATH_ENDINGS = [
    "/", "//", "/.", "/./", "/x/..", "/..", "/../public", "/%2e%2e/public", "?", "?x=/public", "?/../public", "#", "#x", "#/../public",
    "%3f", "%23", "\\", "\\#", " ", "\t", "\x0b", "\x0c", "\x1f", "\xa0", "\xc2\xa0", "\xef\xbb\xbf", ".json",
]  # fmt: skip
PREFIXES = [
    "http://shop.test", "HTTP://shop.test:80", "https://shop.test", "http://user@shop.test", "ws://shop.test", "http://", "http:",
    "http:/", "http:///shop.test", "https:shop.test", "x:", "http://shop.test//shop.test", "http://shop.test?", "http://shop.test#",
    "//shop.test", "///shop.test", "/\\shop.test", "\\\\shop.test", "//user@shop.test:80", "//a%2fb@shop.test", "//a;b@shop.test",
    "/\t/shop.test", "/.//shop.test", "/public/..", ".", "..", "*", "*/..", ";", "?", " ", "\t",
]  # fmt: skip
# Unicode's case mappings turn these letters into ASCII.
CASE_VARIANTS = {"i": "\u0131\u0130", "k": "\u212a", "s": "\u017f"}
FULLWIDTH_OFFSET = 0xFEE0


def generate(paths: list[str], seed: int, number: int) -> list[str]:
    """Returns distinct targets, of which none equals one of the paths. Those with only a prefix or an ending are always included."""
    rng = random.Random(seed)
    targets = {prefix + path for prefix in PREFIXES for path in paths}
    targets |= {path + ending for ending in PATH_ENDINGS + SEGMENT_ENDINGS for path in paths}
    targets |= {path[1:] for path in paths}
    while len(targets) < number:
        target = _spell_path(rng, rng.choice(paths))
        # Most parsers reject the other targets, so a sample of them is enough.
        is_well_formed = target.startswith(("/", "http://")) and target.isprintable()
        if target not in paths and (is_well_formed or rng.random() < 0.2):
            targets.add(target)
    return sorted(targets)


def _spell_path(rng: random.Random, path: str) -> str:
    # With few changes at a time, a server is likely to undo all of them.
    rate = rng.choice([0.1, 0.2, 0.4])

    def maybe(choices: list[str], default: str = "") -> str:
        return rng.choice(choices) if rng.random() < rate else default

    segments = [maybe(SEPARATORS, "/") + maybe([_spell_name(rng, name)], name) + maybe(SEGMENT_ENDINGS) for name in path[1:].split("/")]
    return maybe(PREFIXES) + "".join(segments) + maybe(PATH_ENDINGS)


def _spell_name(rng: random.Random, name: str) -> str:
    def spellings(letter: str) -> list[str]:
        code = ord(letter)
        variant = rng.choice(CASE_VARIANTS.get(letter, chr(code + FULLWIDTH_OFFSET)))
        rare = [f"%25{code:x}", f"%u00{code:x}", f"%{ord(letter.upper()):x}", f"\t{letter}", quote(variant)]
        return [letter.upper(), f"%{code:x}", f"%{code:X}", rng.choice([*rare, variant.encode().decode("latin-1")])]

    style = rng.randrange(4)
    return "".join(spellings(letter)[style] if rng.random() < 0.4 else letter for letter in name)
