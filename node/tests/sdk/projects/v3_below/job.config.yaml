# Project config #
project_name: 'below'
log_level: INFO

# Worker config #
worker:
  image: lab:latest

  shm_size: 128G

  volumes:
    /data/lab/:
      bind: /data/
      mode: rw

  network_mode: host

  environment:
    LAB: yes
