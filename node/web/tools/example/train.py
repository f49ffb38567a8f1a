"""Pretends to train a classifier, for the screenshots and tests of the page. All numbers are invented."""

import math
import pathlib
import random
import time

import foundations

DROPOUT = 0.1

params = foundations.load_parameters()
random.seed(str(params))
epochs = params["epochs"]
best = 0.9 - 0.035 * abs(math.log10(params["lr"]) + 3.6) + 0.04 * params["mixup"] - random.random() / 50
speed = random.uniform(5, 11)
# A job with this parameter stays in the middle of its work.
last = params.get("pause_at", epochs)

for epoch in range(last):
    left = math.exp(-speed * epoch / epochs)
    accuracy = best - 0.5 * left + random.gauss(0, 0.004)
    loss = 1.6 * (1 - best) + 1.1 * left + random.gauss(0, 0.01)
    foundations.log_metric("train_loss", loss, step=epoch)
    foundations.log_metric("val_loss", loss * 0.9 + 0.05 + epoch / 900 + random.gauss(0, 0.012), step=epoch)
    foundations.log_metric("val_acc", accuracy, step=epoch)
    for done in (10, 20, 30):
        print(f"\repoch {epoch + 1:2} \033[90m{'━' * done:30}\033[0m {done * 72}/2160", end="")
    print(f"\nepoch {epoch + 1:2} train_loss {loss:.4f}  val_acc \033[32m{accuracy:.4f}\033[0m", flush=True)
    if epoch % 11 == 10:
        print("\033[33mWARNING 3 clips are shorter than 1 s and were skipped\033[0m", flush=True)
    if params["batch"] > 256 and epoch == 12:
        raise MemoryError("cannot allocate 3.2 GiB for the next batch")

cells = "".join(
    f'<rect x="{x}" y="{y}" width=".94" height=".94" opacity="{0.9 if x == y else random.random() / 5:.2f}"/>'
    for x in range(10)
    for y in range(10)
)
files = {
    "confusion.svg": f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 10 10" width="420" fill="navy">{cells}</svg>',
    "classes.csv": 'class,clips,recall\nblackbird,1204,0.93\n"tit, great",988,0.89\nwren,412,0.81\n',
}
for name, text in files.items():
    pathlib.Path(name).write_text(text)
    foundations.save_artifact(name)
while last < epochs:
    foundations.progress(last, epochs)
    time.sleep(5)
