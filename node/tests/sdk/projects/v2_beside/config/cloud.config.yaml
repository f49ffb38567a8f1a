job_deployment_env: gcp
results_config:
  archive_end_point: gs://some-bucket
  redis_end_point: redis://localhost:6379
ssh_config: {}
obfuscate_foundations: False
enable_stages: False
