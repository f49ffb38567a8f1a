entrypoints:
  predict:
    module: writer
    function: predict
