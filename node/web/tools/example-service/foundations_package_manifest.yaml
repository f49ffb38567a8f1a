entrypoints:
  predict: { module: calls, function: predict }
