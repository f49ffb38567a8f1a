"""Prints how good the answers are."""

import json
from pathlib import Path

answers = json.loads(Path("inputs/fit/answers.json").read_text())
print(f"accuracy {sum(truth == answer for truth, answer in answers) / len(answers):.3f}")
