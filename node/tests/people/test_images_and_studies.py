"""The names of images and of Optuna's storages belong to a project. The node has no container engine."""

import json
import tarfile
import unittest

from testing.lab import Lab


class NamesInProjects(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", variables={"FNODE_CONTAINERS": "off"})
        self.ada, self.bob, self.cy = (self.person(*it) for it in (("ada", "birds"), ("bob", "loans"), ("cy", "maps")))

    def person(self, name, project):
        person = self.lab.colleague(name, "a")
        person.write("fnode.toml", f'project = "{project}"\n')
        return person

    def outsider(self, closed):
        self.lab.run("a", "user", "add", "eve")
        self.lab.run("a", "project", "member", "add", closed, self.lab.json("a", "whoami")["user"]["name"])
        eve = self.person("eve", "outside")
        eve.variables["FNODE_TOKEN"] = self.lab.json("a", "token", "create", "eve", "--user", "eve")["token"]
        return eve

    def add_image(self, person, name, content):
        config = person.write("config.json", json.dumps({"architecture": "amd64", "author": content}))
        manifest = person.write("manifest.json", '[{"Config": "config.json", "Layers": []}]')
        with tarfile.open(person.home / "image.tar", "w") as archive:
            archive.add(config, config.name)
            archive.add(manifest, manifest.name)
        return person.json("image", "add", name, "--file", "image.tar")["image"]["id"]

    def image_of_job(self, person, name):
        job = person.json("submit", "--no-bundle", "--image", name, "--", "true")["id"]
        person.run("stop", job)
        person.call("wait", job)
        return person.json("job", "show", job)["image"].partition("@")[2]

    def images(self, person):
        return sorted(f"{image['project']}/{image['name']}" for image in person.json("image", "list")["images"])

    def journal(self, person, name, entry=None):
        """Appends the entry, and returns all entries or the refusal."""
        return person.python(f"""
            import foundations
            from foundations.optuna._journal import Journal

            journal = Journal({name!r})
            try:
                journal.append(None)
                journal.append({entry!r})
                print(*journal.unread)
            except foundations.RefusedError as error:
                print(error)
        """).strip()

    def storages(self, person, *words):
        code = (
            f"import sys; from foundations.optuna.__main__ import main; sys.argv[1:] = {words}; sys.stderr = sys.stdout"
        )
        return person.python(code + "; main()")

    def test_an_image_is_that_of_the_own_project_or_of_the_shelf(self):
        of_ada = self.add_image(self.ada, "train:1", "ada")
        of_bob = self.add_image(self.bob, "train:1", "bob")
        self.assertEqual(self.image_of_job(self.ada, "train:1"), of_ada)
        self.assertEqual(self.image_of_job(self.ada, "loans/train:1"), of_bob)
        refusal = self.cy.refused("submit", "--no-bundle", "--image", "train:1", "--", "true")
        self.assertIn("write birds/train:1 or loans/train:1", refusal)
        self.assertEqual(self.image_of_job(self.cy, "docker.io/library/train:1"), "")

        of_lab = self.add_image(self.cy, "default/train:1", "lab")
        self.assertEqual([self.image_of_job(it, "train:1") for it in (self.ada, self.cy)], [of_ada, of_lab])
        self.assertIn("write default/train:1", self.cy.refused("image", "remove", "train:1"))
        self.add_image(self.cy, "pytorch/pytorch", "with a slash")
        self.ada.run("image", "remove", "train:1")
        self.assertEqual(self.images(self.ada), ["default/train:1", "loans/train:1", "maps/pytorch/pytorch:latest"])

    def test_a_closed_project_hides_its_images_and_studies_and_takes_them_along(self):
        self.add_image(self.ada, "train:1", "ada")
        self.journal(self.ada, "tuning", "hidden")
        self.ada.run("submit", "--no-bundle", "--wait", "--", "true")
        eve = self.outsider(closed="birds")
        self.assertEqual((self.images(eve), self.storages(eve, "list")), ([], ""))
        self.assertEqual(self.image_of_job(eve, "birds/train:1"), "")
        self.assertNotIn("hidden", self.journal(eve, "birds/tuning"))
        self.assertEqual(self.journal(eve, "tuning", "own"), "own")
        self.lab.run("a", "project", "delete", "birds", "--yes")
        self.assertEqual((self.images(eve), self.storages(eve, "list")), ([], "outside/tuning\teve\n"))

    def test_equal_names_of_studies_stay_apart_and_the_shelf_is_written_only_when_named(self):
        self.assertEqual(self.journal(self.ada, "tuning", "first"), "first")
        self.assertEqual(self.journal(self.bob, "tuning", "other"), "other")
        self.assertEqual(self.journal(self.cy, "birds/tuning", "second"), "first second")
        self.assertIn("write birds/tuning or loans/tuning", self.storages(self.cy, "delete", "tuning"))

        self.journal(self.ada, "default/tuning", "common")
        self.assertEqual([self.journal(it, "tuning") for it in (self.bob, self.cy)], ["other", "common"])
        self.assertIn("write default/tuning to continue it, or maps/tuning", self.journal(self.cy, "tuning", "new"))
        self.assertEqual(self.storages(self.bob, "delete", "tuning"), "")
        self.assertEqual(
            sorted(self.storages(self.bob, "list").splitlines()), ["birds/tuning\tada", "default/tuning\tada"]
        )
