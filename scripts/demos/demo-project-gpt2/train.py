"""Fine-tunes distilgpt2 on a few sentences with the Trainer of Transformers. Nothing here knows about fnode."""

import itertools
import os

from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments
from transformers.trainer_utils import get_last_checkpoint

MODEL = "distilbert/distilgpt2"
PLACES = {"checkpoint": "on a second node", "dataset": "under its hash", "metric": "in one curve"}
STARTS = ["In this lab,", "Every night,", "After a crash,", "As always,"]


def main() -> None:
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    tokenizer.pad_token = tokenizer.eos_token
    examples = []
    for start, (thing, place) in itertools.product(STARTS, PLACES.items()):
        tokens = tokenizer(f"{start} each {thing} is kept {place}.", padding="max_length", max_length=16)
        labels = [token if is_text else -100 for token, is_text in zip(tokens["input_ids"], tokens["attention_mask"])]
        examples.append({**tokens, "labels": labels})
    arguments = TrainingArguments(
        output_dir="outputs",
        max_steps=60,
        per_device_train_batch_size=4,
        logging_steps=1,
        save_steps=20,
        save_total_limit=1,
        dataloader_num_workers=2,
        dataloader_pin_memory=False,
        report_to="mlflow",
        disable_tqdm=True,
        use_cpu=True,
    )
    trainer = Trainer(AutoModelForCausalLM.from_pretrained(MODEL), arguments, train_dataset=examples * 20)
    trainer.train(resume_from_checkpoint=get_last_checkpoint("outputs") if os.path.isdir("outputs") else None)
    trainer.save_model("model")
    tokenizer.save_pretrained("model")


if __name__ == "__main__":
    main()
