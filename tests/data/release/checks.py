"""Usage: checks.py [CLASS] TOP. Tests the release scripts of the source tree TOP."""

import importlib
import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

TOP = Path(sys.argv.pop()).resolve()
sys.path[:0] = [str(TOP / "packaging"), str(TOP / "packaging/wheel")]
notices, description = map(importlib.import_module, ["notices", "description"])


class InDirectory(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.path = Path(directory.name)

    def write(self, name, text):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)


class Version(InDirectory):
    def setUp(self):
        super().setUp()
        self.git("init")
        self.commit("0.1.9")
        self.git("branch", "previous")

    def execute(self, *command):
        # Neither the user's settings of git nor those of a hook that runs the tests apply.
        env = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        return subprocess.run(
            command, cwd=self.path, env=env, capture_output=True, text=True, check=False
        )

    def git(self, *args):
        user = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        result = self.execute("git", *user, *args)
        self.assertEqual(result.returncode, 0, result.stderr)

    def commit(self, version):
        self.write("Cargo.toml", f'[package]\nversion = "{version}"\n')
        self.write("docs/changelog.md", f"## {version}\n")
        self.git("add", ".")
        self.git("commit", "--allow-empty", "-m", version)

    def expect(self, error, previous="previous"):
        result = self.execute(TOP / ".ci/check-version", previous)
        self.assertEqual(result.returncode, 1 if error else 0, result.stderr)
        self.assertIn(error, result.stderr)

    def test_versions_are_compared_as_numbers(self):
        for version, error in [
            ("0.1.10", ""),
            ("0.1.9", "is not above 0.1.9"),
            ("0.1.8", "is not above 0.1.9"),
            ("0.2.0", "only the last number"),
            ("0.1.9-rc1", "three numbers"),
        ]:
            with self.subTest(version):
                self.commit(version)
                self.expect(error)

    def test_the_tag_names_the_version(self):
        self.commit("0.1.10")
        self.git("tag", "-m", "release", "v0.1.10")
        self.expect("")
        self.git("tag", "v0.1.11")
        self.expect("has the tag v0.1.11")

    def test_a_tagged_version_is_not_released_again(self):
        self.commit("0.1.10")
        self.git("tag", "v0.1.10")
        self.commit("0.1.10")
        self.expect("not above the tag v0.1.10")
        self.commit("0.1.11")
        self.expect("")

    def test_the_changelog_has_the_version(self):
        self.commit("0.1.10")
        self.write("docs/changelog.md", "## 0.1.9\n")
        self.expect("has no section")

    def test_the_previous_release_must_exist(self):
        self.commit("0.1.10")
        self.expect("fetch the whole history", "absent")


class Notices(InDirectory):
    def test_only_linked_crates_are_listed(self):
        crates = {it.title.split()[0]: it for it in notices.linked_crates()}
        manifest = (TOP / "Cargo.toml").read_text()
        section = manifest.split("[dependencies]\n")[1].split("\n[")[0]
        direct = set(re.findall(r"^([\w-]+) = ", section, re.MULTILINE))
        self.assertLess(direct, set(crates))
        self.assertFalse({"mos", "cc", "serde_derive"} & set(crates))
        self.assertIn("zstd/LICENSE", crates["zstd-sys"].texts)

    def test_a_crate_without_a_licence_file_needs_an_mit_header(self):
        self.write("src/license.rs", "")
        with self.assertRaises(notices.NoLicenceError):
            notices.licence_texts(self.path, "MIT")
        self.write("src/lib.rs", "// Copyright (C) its authors\n")
        with self.assertRaises(notices.NoLicenceError):
            notices.licence_texts(self.path, "BSD-3-Clause")
        [text] = notices.licence_texts(self.path, "MIT").values()
        self.assertRegex(text, r"^Copyright \(C\) its authors\n\nPermission is")

    def test_a_shared_text_is_printed_once(self):
        texts = {"a": "shared terms", "b": "shared\n  terms\n", "c": "other terms"}
        text = notices.render(
            [notices.Component(name, {"LICENSE": it}) for name, it in texts.items()]
        )
        self.assertEqual(text.count("shared"), 1)
        self.assertIn("the same as LICENSE of a", text)
        self.assertIn("other terms", text)


class Description(unittest.TestCase):
    URL = "https://example.org/owner/mos"

    def describe(self, url, readme=None):
        readme = readme or (TOP / "README.md").read_text(encoding="utf-8")
        return description.describe(readme, "mos-cluster", "1.2.3", url)

    def test_links_lead_to_files_of_the_tag(self):
        targets = re.findall(r"\]\(([^)#]*)", self.describe(self.URL))
        self.assertIn(f"{self.URL}/raw/v1.2.3/docs/dashboard.png", targets)
        self.assertIn(f"{self.URL}/blob/v1.2.3/docs/tutorial.md", targets)
        for target in targets:
            self.assertTrue(target.startswith("https://"), target)
            self.assertTrue((TOP / target.partition("/v1.2.3/")[2]).exists(), target)

    def test_without_an_address_only_the_text_remains(self):
        text = self.describe("")
        self.assertNotRegex(text, r"\]\((?!https://)")
        self.assertIn("| Tutorial |", text)

    def test_the_installation_needs_no_source_tree(self):
        text = self.describe(self.URL)
        self.assertIn("pip install mos-cluster\n", text)
        self.assertNotIn("cargo ", text)

    def test_code_and_absolute_links_are_unchanged(self):
        rest = "## Use\n`a[1](b)` [c](https://example.org)\n```\nd[2](e)\n```\n"
        self.assertTrue(self.describe(self.URL, f"## Install\n{rest}").endswith(rest))


unittest.main()
