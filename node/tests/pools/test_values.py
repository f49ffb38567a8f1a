"""The values of a pool's variables travel only with its ticket. The providers are mocks that note what they get."""

from testing.lab import until

from node.tests.pools.pool_case import PoolCase

VALUE = "made-up\nexport it's"
NOTE = 'echo "$*" >> "$NOTED/public"'
KUBECTL = f"""{NOTE}
case $* in
"config view"*) printf lab ;;
"create secret"*) for word; do case $word in --from-file=*) cp "${{word##*=}}" "$NOTED/private" ;; esac; done ;;
create*) cat >> "$NOTED/public" ;;
apply*) cat > /dev/null ;;
"get jobs"*) echo 'jobs|trial|0|Complete' ;;
esac"""
SBATCH = f'{NOTE}; cat >> "$NOTED/public"; [ ! -e ticket ] || cp ticket "$NOTED/private"'
SKY = f"""{NOTE}
[ "$1" = launch ] || exit 0
for task; do :; done
cat "$task" >> "$NOTED/public"
cp "$(dirname "$task")/ticket" "$NOTED/private"
"""


class Values(PoolCase):
    def check(self, *engine):
        self.lab.environment.update(PATH=f"{self.base}:/usr/bin:/bin", NOTED=str(self.base))
        self.lab.start("owner")
        self.add(*engine, "--env", f"HF_TOKEN={VALUE}")
        self.submit("--", "true")
        (allocation,) = until(lambda: self.fnode("pool", "show", "p")["allocations"], "a machine")
        public, private = self.base / "public", self.base / "private"
        until(lambda: f"--allocation {allocation['id']}" in public.read_text() and private.exists(), "its request")
        self.assertIn("--pass-env HF_TOKEN", public.read_text())
        shown = [public.read_text(), self.fnode("pool", "script", "p"), self.fnode("pool", "show", "p")]
        self.assertNotIn("made-up", str(shown))
        until(lambda: "made-up" in private.read_text(), "the value is with the ticket")

    def test_kubernetes_has_them_only_in_the_secret(self):
        self.program("kubectl", KUBECTL)
        self.check("--kubernetes", "--image", "example/fnode")

    def test_slurm_has_them_neither_in_the_script_nor_in_arguments(self):
        self.program("sbatch", SBATCH)
        self.program("squeue", "")
        self.check("--slurm", "--program", self.program("small", "echo fnode 1"))

    def test_skypilot_has_them_neither_in_the_task_nor_in_arguments(self):
        self.program("sky", SKY)
        self.check("--skypilot")
