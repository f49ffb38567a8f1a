# Local Docker Scheduler Deployment Config
job_deployment_env: local_docker_scheduler_plugin
job_results_root: /home/ada/.foundations/job_data
working_dir_root: /home/ada/.foundations/local_docker_scheduler/work_dir
scheduler_url: http://127.0.0.1:5000
container_config_root: /home/ada/.foundations/config/local_docker_scheduler/worker_config
cache_config:
  end_point: /cache_end_point
