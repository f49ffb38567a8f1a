name: iris
cache: true
steps:
  prepare:
    command: python3 prepare.py
    files: [prepare.py, network.py]
    dataset: flowers
  fit:
    command: python3 fit.py
    files: [fit.py, network.py]
    inputs: [prepare]
  report:
    command: python3 report.py
    files: [report.py]
    inputs: [fit]
