"""What the users of `ssh`, `docker run` and `uv run` type, and what scripts need."""

import json
import os
import re
import signal
import subprocess

from node.tests.run import desk_case


class Anywhere:
    def test_a_command_needs_no_dashes_and_no_files(self):
        self.fnode("run", "--cpus", "1", "touch", "made")
        self.write({"python3/module": "", "train.py": "import sys; print(*sys.argv[1:])"})
        self.assertEqual(self.fnode("run", "python3", "train.py", "--env", "X", "--", "-h").stdout, "--env X -- -h\n")
        self.assertEqual(self.fnode("run", "..", "ls", "..", cwd="python3").stdout, "made\npython3\ntrain.py\n")

    def test_the_filters_of_a_script_get_to_write_all_its_output(self):
        script = "exec > >(while read line; do echo $(echo $line); done | tee log); seq 200; sleep 1000 >&- &"
        expected = "".join(f"{number + 1}\n" for number in range(200))
        for options in ([], ["--cache"]):
            self.write({"main.sh": script})
            self.assertEqual((self.fnode("run", *options, "bash", "main.sh").stdout, self.read("log")), (expected,) * 2)

    def test_background_work_that_is_cut_short_is_named(self):
        done = self.fnode("run", "sh", "-c", "(sleep 1000; echo late > file) & printf early")
        self.assertEqual(done.stdout, "early")
        self.assertRegex(done.stderr, r"its background processes \(.*sleep\) are killed; .* wait")
        self.assertNotIn("background", self.fnode("run", "sh", "-c", "echo late > file & wait").stderr)

    def test_a_program_of_the_project_on_the_path_hides_that_of_the_system(self):
        self.write({"bin/sort": "#!/bin/sh\necho mine"})
        (self.project / "bin/sort").chmod(0o755)
        variables = {"PATH": f"{self.project}/bin:{self.lab.environment['PATH']}"}
        done = self.lab.execute([*self.program, "run", "sort"], variables, cwd=self.project)
        self.assertEqual(done.stdout, "mine\n", done.stderr)

    def test_a_terminated_run_says_that_its_job_goes_on(self):
        process = self.begin(f"{self.waits}; touch model")
        process.terminate()
        job = re.search(r"job (\S+) goes on", process.communicate()[1].decode())[1]
        self.assertEqual(process.returncode, -signal.SIGTERM)
        self.flag.touch()
        self.fnode("wait", job)

    def test_a_script_gets_the_id_and_the_last_state_of_a_bar(self):
        job = self.fnode("submit", "-q", "--wait", "--no-bundle", "--", "printf", r"a\n\r1/2\r2/2\nend\n").stdout
        self.assertRegex(job, r"\A[0-9a-f-]{36}\n\Z")
        for more in [[]] if self.is_laptop else [[], ["--follow"]]:
            self.assertEqual(self.fnode("logs", job.strip(), "--tail", "2", *more).stdout, "2/2\nend\n")

    def test_input_and_both_outputs_are_as_by_hand(self):
        command, text = ["sh", "-c", "tee copy | wc -l; echo note >&2; exit 3"], "row\n" * 100_000
        done = self.lab.execute([*self.program, "run", "-i", *command], cwd=self.project, input=text)
        self.assertEqual((done.stdout, done.returncode, self.read("copy") == text), ("100000\n", 3, True), done.stderr)
        self.assertIn("\nnote\n", done.stderr)
        self.assertEqual(sorted(self.fnode("logs").stdout.split()), ["100000", "note"])
        self.assertIn("does not know the input", self.fnode("run", "-i", "--cache", "cat", code=2).stderr)
        job = json.loads(self.fnode("--json", "show").stdout)
        self.assertEqual(job["command"], command)
        self.assertIn("run it without input", self.lab.refused("desk", "job", "rerun", job["id"]))

    def test_a_wait_ends_with_the_first_job_and_tells_a_time_out_from_a_failure(self):
        self.addCleanup(self.flag.touch)
        slow, fails = (
            self.fnode("submit", "-q", "--no-bundle", "--cpus=0.1", "--", "sh", "-c", it).stdout.strip()
            for it in (self.waits, "exit 5")
        )
        limit = ["--timeout-code", "124", "--timeout"]
        self.assertEqual(
            json.loads(self.fnode("--json", "wait", "--any", slow, fails, *limit, "5m", code=1).stdout)["id"], fails
        )
        for words in ["wait"], ["job", "wait", "--any"]:
            self.fnode(*words, slow, *limit, "1s", code=124)


class OnLaptop(Anywhere, desk_case.DeskCase):
    is_laptop = True

    def test_a_terminal_is_refused_with_the_remedy(self):
        self.assertIn("with -i alone", self.fnode("run", "-it", "bash", code=2).stderr)


class WithNode(Anywhere, desk_case.DeskCase):
    def test_a_debugger_gets_a_terminal(self):
        self.write({"train.py": "rate = 1\nbreakpoint()\nopen('model', 'w').write(str(rate))"})
        ours, theirs = os.openpty()
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], theirs)
        command = [*self.program, "run", "-it", "python", "train.py"]
        with subprocess.Popen(command, cwd=self.project, env=self.lab.environment, **streams) as process, open(
            ours, "r+b", 0
        ) as terminal:
            os.close(theirs)
            shown = b""
            while b"(Pdb)" not in shown:
                shown += terminal.read(4096)
            terminal.write(b"rate = 7\rc\r")
            self.assertEqual(process.wait(60), 0)
        self.assertEqual(self.read("model"), "7")

    def test_a_name_stands_for_the_id_and_is_completed(self):
        said = self.fnode("run", "--name", "habit", "true").stderr
        self.assertRegex(
            said, r"\Afnode: job habit  http://\S+/#/job/[0-9a-f-]{18}\nfnode: the job habit on far completed"
        )
        self.assertIn(said.split()[3], self.fnode("show", "habit").stdout)
        self.assertIn(said.split()[3].partition("#")[2], self.fnode("page", "habit", "--print").stdout)
        self.assertIn("habit", self.fnode("ps").stdout)
        script = 'eval "$("$1" completion bash)"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _fnode "$1" "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[@]}"'
        for words, expected in (["logs", "hab"], "habit"), (["run", "--node", "f"], "far"), (["subm"], "submit"):
            self.assertEqual(
                self.lab.execute(["bash", "-c", script, "bash", *self.program, *words]).stdout, expected + "\n"
            )

    def test_the_newest_job_may_have_started_here_from_the_directory_above(self):
        self.write({"inner/code": ""})
        self.sh("echo try", cwd="inner")
        self.sh("echo whole", "..", cwd="inner")
        self.assertEqual(self.fnode("logs", cwd="inner").stdout, "whole\n")

    def test_a_given_import_path_leads_into_the_copy_only_if_the_job_gets_that_folder(self):
        self.write({"lib/own.py": "", "vendor/other.py": "", ".fnodeignore": "vendor\n"})
        lib, vendor = (str(self.project / name) for name in ("lib", "vendor"))
        show = "--env", f"PYTHONPATH={lib}:{vendor}", "--", "printenv", "PYTHONPATH"
        for command, expected in (["run"], ["lib", vendor]), (["submit", "--no-bundle", "--follow"], [lib, vendor]):
            parts = self.fnode(*command, *show).stdout.splitlines()[-1].split(":")
            self.assertEqual([part for part in parts if part.endswith(("lib", "vendor"))], expected)

    def test_two_checkouts_with_one_name_keep_their_jobs_apart(self):
        name = self.project.name
        for side in "ab":
            self.write({f"{side}/{name}/input": side})
            self.fnode("submit", "--wait", "--name", name + side, "--", "cp", "input", "output", cwd=f"{side}/{name}")
        self.fnode("job", "get", "--to", ".", cwd=f"a/{name}")
        self.assertEqual(self.read(f"a/{name}/output"), "a")
        self.assertIn("already exists", self.fnode("job", "get", name + "b", "--to", f"a/{name}", code=2).stderr)

    def test_the_program_prints_the_guide_of_the_manual(self):
        self.assertEqual(self.fnode("guide").stdout, (desk_case.ROOT / "docs/guides/agents.md").read_text())
