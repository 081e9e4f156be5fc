"""Finds the crates that are linked into a program, from what `cargo metadata` prints. `sbom` and `notices` share it."""


def is_for_fixtures(package: dict, dependency: dict) -> bool:
    """Whether only a feature of one of our crates needs this dependency. Those features add test fixtures, and `cargo metadata`
    reports them as enabled."""
    declared = (one for one in package["dependencies"] if one["name"] == dependency["name"] and one["kind"] is None)
    return package["source"] is None and any(one["optional"] for one in declared)


def is_enabled(package: dict, features: list, dependency: dict) -> bool:
    """Whether the dependency is required, or one of the features enables it. `cargo metadata` also reports an optional dependency
    that a feature only mentions, as in `ring?/alloc`."""
    enabled = {entry.removeprefix("dep:").split("/")[0] for feature in features for entry in package["features"][feature]}
    declared = (one for one in package["dependencies"] if one["name"] == dependency["name"] and one["kind"] is None)
    return any(not one["optional"] or (one["rename"] or one["name"]) in enabled for one in declared)


def linked(packages, nodes, root):
    """The ids of a package and of all that it needs when it runs, each with what it needs itself."""
    found, waiting = {}, [root]
    while waiting:
        package = waiting.pop()
        if package in found:
            continue
        found[package] = [
            dep["pkg"]
            for dep in nodes[package]["deps"]
            if any(kind["kind"] is None for kind in dep["dep_kinds"])
            # A macro runs in the compiler.
            and not any("proc-macro" in target["kind"] for target in packages[dep["pkg"]]["targets"])
            and is_enabled(packages[package], nodes[package]["features"], packages[dep["pkg"]])
            and not is_for_fixtures(packages[package], packages[dep["pkg"]])
        ]
        waiting += found[package]
    return found
