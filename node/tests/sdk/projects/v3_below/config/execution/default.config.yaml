results_config:
  archive_end_point: /home/ada/.foundations/job_data
  redis_end_point: redis://localhost:5556
cache_config:
  end_point: /cache_end_point
log_level: FATAL
