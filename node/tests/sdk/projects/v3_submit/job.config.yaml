# The format of an example of Atlas.
project_name: 'v3-submit'
log_level: INFO
num_gpus: 0
ram: 0.2
params:
  rate: 0.1
  layers: [8, 4]
worker:
  environment:
    OMP_NUM_THREADS: 1
