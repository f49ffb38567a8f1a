"""Tiny language models with random weights, and what their library answers."""

import gguf
import tokenizers
import torch
import transformers

TEMPLATE = "{% for it in messages %}{{ it.role }}:{{ it.content }};{% endfor %}{% if add_generation_prompt %}assistant:{% endif %}"
CHAT = [{"role": "user", "content": "Name three colours."}]
CONTEXT = 4096
TOOL_TEMPLATE = (
    "{% for tool in tools or [] %}{{ tool.function.name }}({{ tool.function.description }});{% endfor %}"
    "{% for it in messages %}{{ it.role }}:{{ it.content or '' }}{% for call in it.tool_calls or [] %}"
    '<call>{"name":"{{ call.function.name }}","arguments":{{ call.function.arguments | tojson }}}</call>'
    "{% endfor %}<|endoftext|>{% endfor %}{% if add_generation_prompt %}assistant:{% endif %}"
)


def tiny(directory, phrase=None):
    """Saves a model that writes only letters and signs, and never ends by itself. With a phrase, it says only that."""
    torch.manual_seed(0)
    words = [*sorted(tokenizers.pre_tokenizers.ByteLevel.alphabet()), "ĀĀ", "<|endoftext|>"]
    words[150] = phrase or words[150]
    inner = tokenizers.Tokenizer(tokenizers.models.BPE({word: id for id, word in enumerate(words)}, [("Ā", "Ā")]))
    inner.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    inner.decoder = tokenizers.decoders.ByteLevel()
    tokenizer = transformers.PreTrainedTokenizerFast(
        tokenizer_object=inner, eos_token=words[-1], chat_template=TEMPLATE
    )
    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 1}
    more = {"max_position_embeddings": CONTEXT, "eos_token_id": 257, "bos_token_id": 257, "initializer_range": 0.1}
    model = transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=258, **sizes, **more)).eval()
    model.lm_head.weight.data[94:] = 0
    model.lm_head.weight.data *= 6
    if phrase:
        model.model.embed_tokens.weight.data[:] = 100 * torch.eye(64)[(torch.arange(258) == 150).long()]
        model.lm_head.weight.data[[150, 257]] = 10 * torch.eye(64)[:2]
    model.save_pretrained(directory)
    tokenizer.save_pretrained(directory)
    return model, tokenizer


def tool_caller(directory):
    """Saves a model that always calls add(a=1)."""
    model, tokenizer = tiny(directory, '<call>{"name":"add","arguments":{"a":1}}</call>')
    calls = {"open": "<call>", "close": "</call>", "repeats": True, "content": "json"}
    fields = {
        "tool_calls": dict(calls, transform={"type": "function", "function": "{content}"}),
        "content": {"close": "<|endoftext|>", "content": "text"},
    }
    tokenizer.chat_template = TOOL_TEMPLATE
    tokenizer.response_template = {"start_anchor": "assistant:", "fields": fields}
    tokenizer.save_pretrained(directory)
    return model, tokenizer


def save_gguf(model, tokenizer, path, pooling=None):
    writer = gguf.GGUFWriter(path, "llama")
    facts = {
        "context_length": CONTEXT,
        "embedding_length": 64,
        "feed_forward_length": 64,
        "block_count": 1,
        "head_count": 1,
        "layer_norm_rms_eps": model.config.rms_norm_eps,
        "tokenizer_model": "gpt2",
        "tokenizer_pre": "gpt-2",
        "token_list": tokenizer.convert_ids_to_tokens(range(258)),
        "token_types": [1] * 257 + [3],
        "token_merges": ["Ā Ā"],
        "bos_token_id": 257,
        "eos_token_id": 257,
        **({"pooling_type": pooling} if pooling else {"chat_template": tokenizer.chat_template}),
    }
    for name, value in facts.items():
        getattr(writer, "add_" + name)(value)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, 1)
    for name, weight in model.state_dict().items():
        # llama.cpp rotates neighbours, and Transformers the two halves.
        rows = torch.arange(64).view(2, 32).T.flatten() if "q_proj" in name or "k_proj" in name else slice(None)
        writer.add_tensor(names.get_name(name, try_suffixes=[".weight"]), weight[rows].numpy())
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def greedy(model, tokenizer, prompt, count):
    tokens = (
        tokenizer(prompt)
        if isinstance(prompt, str)
        else tokenizer.apply_chat_template(prompt, add_generation_prompt=True)
    )
    written = model.generate(input_ids=torch.tensor([tokens["input_ids"]]), do_sample=False, max_new_tokens=count)
    return tokenizer.decode(written[0, len(tokens["input_ids"]) :], skip_special_tokens=True)
