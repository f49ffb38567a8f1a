entrypoints:
    predict:
        module: "src.main"
        function: "predict"
    evaluate:
        module: "src.main"
        function: "evaluate"
    retrain:
        module: "src.main"
        function: "retrain"
