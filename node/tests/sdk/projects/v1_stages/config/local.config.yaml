job_deployment_env: local
results_config:
  archive_end_point: local://job_data
cache_config:
  end_point: local://cache
log_level: INFO
