"""Finds the crates that are linked into a program, from what `cargo metadata` prints. `sbom` and `notices` share it."""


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
        ]
        waiting += found[package]
    return found
