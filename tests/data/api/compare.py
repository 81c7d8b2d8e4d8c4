"""Usage: compare.py OLD.json OLD_DIR NEW.json NEW_DIR

Compares two library interfaces, given as rustdoc JSON with hidden items. Prints "- FACT" for each
fact that only OLD has, and "+ FACT" for each that only NEW has. A fact is a public path with its
signature, a trait implementation, or the complete list of a type's fields or variants. Types are
identified by their public paths, so moving one behind a re-export changes nothing.

The directories are those in which rustdoc ran. It evaluates only scalar constants, so the others
are compared by their source. Tables of structs, such as that of the syscalls, may change.
"""
import json
import re
import sys
from pathlib import Path

TYPES = ("struct", "enum", "union", "trait")
# The other automatic traits are unstable, or concern only unwinding and pinning.
AUTO_TRAITS = ("Send", "Sync")
TOKEN = re.compile(r'"(?:\\.|[^"\\])*"|//[^\n]*|\w+|\S', re.S)


def tagged(value):
    """The tag and the contents of a serialized enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def initializer(tokens, name, start=0, outer=()):
    """The expression of the first constant `name` from `start`, with those of its file expanded."""
    found = (at for at in range(start, len(tokens)) if tokens[at:at + 3] == ["const", name, ":"])
    at = next(found, None)
    if at is None or name in outer:
        return name
    words, depth = [], 0
    for token in tokens[tokens.index("=", at) + 1:]:
        depth += (token in "([{") - (token in ")]}")
        if token == ";" and depth == 0:
            break
        if token in ")]}" and words[-1] == ",":
            words.pop()
        is_local = token.isidentifier() and token.isupper() and words[-2:] != [":", ":"]
        words.append(initializer(tokens, token, 0, (*outer, name)) if is_local else token)
    return re.sub(r"\\\n\s*", "", "".join(words)).replace("\n", "\\n")


def tokenize(lines):
    return [token for token in TOKEN.findall("".join(lines).replace("'\"'", "'\\x22'")) if token[:2] != "//"]


class Interface:
    def __init__(self, file, directory, preferred=()):
        self.directory = Path(directory)
        with open(file, encoding="utf-8") as text:
            self.crate = json.load(text)
        self.index = {item["id"]: item for item in self.crate["index"].values()}
        self.exports = sorted(self.walk(self.crate["root"], ""))
        self.preferred = set(preferred)
        self.names = {}
        for path, key in sorted(self.exports, key=lambda it: (it[0] not in self.preferred, len(it[0]))):
            self.names.setdefault(key, path)
        self.self_name = "Self"

    def children(self, module):
        named, globbed = [], []
        for key in self.index[module]["inner"]["module"]["items"]:
            use = self.index[key]["inner"].get("use")
            if not use:
                named.append((self.index[key]["name"], key))
            elif use["is_glob"]:
                globbed += self.children(use["id"])
            else:
                named.append((use["name"], use["id"]))
        return named + [child for child in globbed if child[0] not in dict(named)]

    def walk(self, module, prefix):
        for name, key in self.children(module):
            yield prefix + name, key
            if key in self.index and "module" in self.index[key]["inner"]:
                yield from self.walk(key, f"{prefix}{name}::")

    def path(self, path):
        key, args = path["id"], self.show(path["args"])
        if key not in self.index or self.index[key]["crate_id"] != 0:
            full = self.crate["paths"].get(str(key), {"path": [path["path"]]})["path"]
            is_ambiguous = full[-1] in ("Error", "Result") or full[0] not in ("std", "core", "alloc", "mos")
            return ("::".join(full) if is_ambiguous else full[-1]) + args
        item = self.index[key]
        if "type_alias" in item["inner"]:
            return self.show(item["inner"]["type_alias"]["type"]) + args
        if key not in self.names:
            # It has no public path, but its members can be used through this signature.
            self.names[key] = "_::" + item["name"]
            self.exports.append((self.names[key], key))
        return self.names[key] + args

    def signature(self, sig):
        inputs = self.show([kind for _, kind in sig["inputs"]])
        return f"({inputs})" + (" -> " + self.show(sig["output"]) if sig["output"] else "")

    def show(self, node):
        """A type, bound or list of generics as text, without the names of arguments."""
        if isinstance(node, list):
            return ", ".join(filter(None, map(self.show, node)))
        if not isinstance(node, dict):
            return "" if node in (None, False, "none", "'_") else str(node)
        if "id" in node:
            return self.path(node)
        if node.get("name", "").startswith("impl "):
            return ""
        if len(node) != 1:
            return self.show(list(node.values()))
        tag, body = tagged(node)
        if tag == "generic" and body == "Self":
            return self.self_name
        if tag in ("borrowed_ref", "raw_pointer"):
            lifetime = body["lifetime"] + " " if body.get("lifetime") else ""
            sigil = "&" if tag == "borrowed_ref" else "*"
            return sigil + lifetime + "mut " * body["is_mutable"] + self.show(body["type"])
        if tag == "function_pointer":
            return "fn" + self.signature(body["sig"])
        forms = {"tuple": "({})", "parenthesized": "({})", "slice": "[{}]", "array": "[{}]",
                 "angle_bracketed": "<{}>", "impl_trait": "impl {}", "dyn_trait": "dyn {}"}
        return forms.get(tag, "{}").format(self.show(body)).replace("<>", "")

    def value(self, item, body):
        if body.get("const", {}).get("value"):
            return body["const"]["value"]
        if "resolved_path" in body["type"].get("borrowed_ref", {}).get("type", {}).get("slice", {}):
            return "a table"
        lines = (self.directory / item["span"]["filename"]).read_text("utf-8").splitlines(True)
        return initializer(tokenize(lines), item["name"], len(tokenize(lines[:item["span"]["begin"][0] - 1])))

    def properties(self, path, item):
        """The facts that are not part of a signature."""
        kind, body = tagged(item["inner"])
        if any(it in ("non_exhaustive", "#[non_exhaustive]") for it in item["attrs"]):
            yield f"{path}: non_exhaustive"
        if kind in ("trait", "assoc_type"):
            yield from (f"{path}: requires {self.show(bound)}" for bound in body["bounds"])
        if kind == "trait":
            yield from (f"{path}: {flag}" for flag in ("is_unsafe", "is_dyn_compatible") if body[flag])
        if kind == "constant" or kind == "assoc_const" and body["value"]:
            yield f"{path} = {self.value(item, body)}"
        if kind == "variant" and body["discriminant"]:
            yield f"{path} = {body['discriminant']['value']}"

    def describe(self, path, key):
        yield from self.properties(path, self.index[key])
        kind, body = tagged(self.index[key]["inner"])
        if kind == "struct_field":
            yield f"{path}: {self.show(body)}"
            return
        generics = self.show({"angle_bracketed": body.get("generics")}) if isinstance(body, dict) else ""
        if kind == "function":
            unsafe = "unsafe " * body["header"]["is_unsafe"]
            yield f"{path}: {unsafe}fn{generics}{self.signature(body['sig'])}"
            if body["header"]["is_const"]:
                yield f"{path}: const"
        elif kind in TYPES:
            yield f"{path}: {kind} {self.names[key]}{generics}"
            if path == self.names[key] or path in self.preferred:
                self.self_name = self.names[key]
                yield from self.members(path, kind, body)
        elif kind == "variant":
            yield from self.members(path, kind, body)
        else:
            yield f"{path}: {kind} {self.show(body.get('type')) if isinstance(body, dict) else ''}".strip()

    def members(self, path, kind, body):
        keys, is_complete = body.get("variants") or body.get("items") or body.get("fields") or [], True
        if "kind" in body:
            shape, fields = tagged(body["kind"])
            if shape == "tuple":
                keys, is_complete = [key for key in fields if key is not None], None not in fields
            elif fields:
                keys, is_complete = fields["fields"], not fields["has_stripped_fields"]
        if is_complete:
            # Outside code may construct, match or implement it, so a new member is a break.
            needed = [self.index[key] for key in keys]
            names = [it["name"] for it in needed if not it["inner"].get("function", {}).get("has_body")]
            yield f"{path}: exactly {{{', '.join(sorted(names))}}}"
        for key in keys:
            separator = "::" if kind in ("enum", "trait") else "."
            yield from self.describe(path + separator + self.index[key]["name"], key)
        for impl in (self.index[key]["inner"]["impl"] for key in body.get("impls", [])):
            trait = impl["trait"]
            if not trait:
                for key in impl["items"]:
                    yield from self.describe(f"{path}::{self.index[key]['name']}", key)
            elif not impl["blanket_impl"] and not impl["is_negative"]:
                if not impl["is_synthetic"] or trait["path"] in AUTO_TRAITS:
                    yield f"{path}: impl {self.path(trait)}"
                for key in impl["items"]:
                    if "function" not in self.index[key]["inner"]:
                        yield from self.describe(f"{path} as {self.path(trait)}::{self.index[key]['name']}", key)

    def facts(self):
        facts = set()
        # The list grows as types without a public path are found.
        for path, key in self.exports:
            facts.update(self.describe(path, key) if key in self.index else [f"{path}: re-export"])
        return facts


def print_differences(before, after):
    for fact in sorted(before ^ after):
        print("-" if fact in before else "+", fact)


def main(old_file, old_dir, new_file, new_dir):
    old = Interface(old_file, old_dir)
    print_differences(old.facts(), Interface(new_file, new_dir, old.names.values()).facts())


if __name__ == "__main__":
    main(*sys.argv[1:])
