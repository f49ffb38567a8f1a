name: iris
program: trial.py
method: tpe
metric: {name: loss, goal: minimize}
max_trials: 40
parameters:
  rate: {min: 0.0001, max: 1.0, log: true}
  hidden: {min: 2, max: 64, log: true}
  decay: [1.0, 0.95, 0.8]
early_terminate: {type: asha, min_step: 3, max_step: 81}
