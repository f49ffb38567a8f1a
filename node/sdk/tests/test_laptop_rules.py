"""What a laptop decides without a node: addresses, the choice of the transport, and the names and texts of Windows."""

import contextlib
import io
import os
import re
import socket
import time
from unittest import mock

from node.sdk.tests import support

from foundations import _client, _home, _system
from foundations._errors import ConfigurationError, DaemonError, NoDaemonError
from foundations._laptop import cli, command, download_files, listing, login, submit, text, transport

PIN = "3f" * 32


class Logins(support.Case):
    def setUp(self):
        super().setUp()
        for name in "FNODE_HOME", "XDG_CONFIG_HOME", "APPDATA":
            os.environ.pop(name, None)

    def test_addresses_and_fingerprints_are_read_as_people_paste_them(self):
        for given in "lab-a", "LAB-A:4682", "https://lab-a:4682/", ' "https://lab-a:4682/#code=x"\r\n':
            self.assertEqual(login.url(given), "https://lab-a:4682")
        self.assertEqual([login.url("[::1]:7"), login.url("https://lab")], ["https://[::1]:7", "https://lab:443"])
        for given in "", "http://lab-a:4682", "https://ada:secret@lab", "lab:port", "lab:70000", "a b", "a..b":
            with self.assertRaisesRegex(DaemonError, "^the address of a node must look like https://lab-a:4682"):
                login.url(given)
        for given in PIN, login.shown(PIN), "sha256 Fingerprint=" + login.shown(PIN), "SHA256:" + PIN + "\r\n":
            self.assertEqual(login.fingerprint(given), PIN)
        self.assertRaises(DaemonError, login.fingerprint, PIN[2:])

    def test_a_login_is_used_only_without_a_node_and_never_in_a_job(self):
        self.assertFalse(_home.uses_lab())
        login.Login("fnt_a", [login.Port("https://lab-a:4682", [PIN])]).save()
        self.assertEqual(os.stat(_home.login_file()).st_mode & 0o777, 0o600)
        self.assertIsInstance(_client.default()._transport, transport.HttpsTransport)
        self.write("home/.fnode/api.json", "{}")
        self.assertFalse(_home.uses_lab())
        os.environ["FNODE_URL"] = "lab-a"
        self.assertTrue(_home.uses_lab())
        os.environ["FNODE_ATTEMPT"] = "1"
        self.assertFalse(_home.uses_lab())

    def test_the_stored_token_goes_only_to_the_stored_nodes(self):
        login.Login("fnt_a", [login.Port(f"https://{name}:4682", [PIN]) for name in "ab"]).save()
        os.environ["FNODE_URL"] = "b"
        self.assertEqual([port.url for port in login.current().ports], ["https://b:4682", "https://a:4682"])
        os.environ["FNODE_URL"] = "b,elsewhere"
        self.assertRaisesRegex(NoDaemonError, "FNODE_URL needs a token", login.current)
        self.write(_home.login_file(), "{")
        self.assertRaisesRegex(DaemonError, "write it again with: fnode login URL", login.current)

    def test_removed_nodes_are_forgotten_and_new_certificates_are_learned(self):
        ports = [login.Port(f"https://{name}:1", [PIN], name) for name in ("a", "b", "removed")]
        lab = login.Login("fnt_a", ports)
        announced = [{"node": name, "url": f"https://{name}:2", "fingerprint": "AB" * 32} for name in "bc"]
        lab.learn({"cluster": "lab", "node": "a", "ports": announced})
        new = ["ab" * 32]
        expected = [("https://a:1", [PIN]), ("https://b:1", new), ("https://b:2", new), ("https://c:2", new)]
        self.assertEqual([(port.url, port.fingerprints) for port in lab.ports], expected)

    def test_nodes_that_do_not_answer_are_waited_for_together(self):
        silent = [self.enter(socket.create_server(("127.0.0.1", 0))) for _ in range(40)]
        ports = [login.Port(login.url("127.0.0.1:{}".format(it.getsockname()[1])), [PIN]) for it in silent]
        client, start = _client.Client(transport.HttpsTransport(login.Login("fnt_a", ports)), 0.25), time.monotonic()
        self.assertRaisesRegex(NoDaemonError, "no answer and 35 more", client.job, "a")
        self.assertLess(time.monotonic() - start, 40 * 0.25)


class Windows(support.Case):
    def setUp(self):
        super().setUp()
        self.enter(mock.patch.object(_system, "IS_POSIX", False))

    def test_texts_of_notepad_and_powershell_are_read(self):
        for encoding in "utf-8", "utf-8-sig", "utf-16":
            self.assertEqual(text.decode("a\r\nä\r\n".encode(encoding)), "a\nä\n")
        self.assertRaisesRegex(ValueError, "not a text in UTF-8 or UTF-16", text.decode, "a".encode("utf-32"))
        self.assertRaisesRegex(ValueError, "line 2 is not UTF-8", text.decode, "a\r\nfür".encode("cp1252"))
        self.assertRaisesRegex(ValueError, "mixes encodings", text.decode, "a\r\n".encode("utf-16") + b"b\n")

    def test_only_paths_into_the_directory_get_slashes(self):
        entries = dict.fromkeys(["train.py", "src/deep/a.py", "conf/b.yaml"], listing.Entry("file"))
        for given, expected in {
            r".\train.py": "./train.py",
            r"src\deep\a.py": "src/deep/a.py",
            r"--config=conf\b.yaml": "--config=conf/b.yaml",
            r"out=src\new.txt": "out=src/new.txt",
            "src\\": "src/",
            r"c:\users\Ada\mnist\src\deep\a.py": "./src/deep/a.py",
            r"--data=C:/Users/Ada/mnist/conf": "--data=./conf",
            **{
                same: same for same in (r"C:\Users\Ada\mnist2\a", r"\d+\.py", r"print('a\n')", r"a\tb", "", "\\", r"\n")
            },
        }.items():
            self.assertEqual(command.for_linux(["py", given], r"C:\Users\Ada\mnist", entries), ["python", expected])
        self.assertEqual(command.for_linux([r".venv\Scripts\python.exe"], "C:\\", {}), ["python"])
        (warning,) = command.about_command(["python", r"--data=D:\images", "s3://bucket", "a://b"], {})
        self.assertIn(r"--data=D:\images is a path of this machine", warning)

    def test_options_get_the_values_of_this_machine(self):
        with open("p.json", "wb") as file:
            file.write('{"a":\r\n1}'.encode("utf-16"))
        given = ["--env", "SEED", "--params=p.json", "--checkpoint", r"out\last", "--", "--env", "X"]
        expected = ["--env", "SEED", '--params={"a":\n1}', "--checkpoint=out/last", "--", "--env", "X"]
        self.assertEqual(submit.with_local_values(given), expected)
        self.assertRaisesRegex(ConfigurationError, "missing", submit.with_local_values, ["--params", "missing.json"])

    def test_files_get_names_that_windows_allows(self):
        warnings = []
        for given, expected in {
            "epoch=1:loss.ckpt": "epoch=1%3Aloss.ckpt",
            r"..\..\evil": "..%5C..%5Cevil",
            "aux/NUL.txt": "%61ux/%4EUL.txt",
            "end./null": "end%2E/null",
        }.items():
            self.assertEqual(download_files._free_place(self.dir, given, warnings.append), self.path(expected))
        # Where names ignore case, this is how A.txt meets a.txt.
        self.write("a.txt", "first")
        self.assertEqual(download_files._free_place(self.dir, "a.txt", warnings.append), self.path("a~.txt"))
        self.assertEqual(len(warnings), 5)


class Help(support.Case):
    def test_all_commands_are_in_groups_with_the_daily_ones_first(self):
        (commands,) = (action.choices for action in cli._parser()._actions if action.choices)
        for arguments in [], ["--help"]:
            with contextlib.redirect_stdout(io.StringIO()) as output, self.assertRaisesRegex(SystemExit, "0"):
                cli.main(arguments)
            self.assertIn("commands:\n Daily work\n  run ", output.getvalue())
            self.assertCountEqual(re.findall(r"(?m)^  (\w\S+)  +[A-Z]", output.getvalue()), list(commands))
