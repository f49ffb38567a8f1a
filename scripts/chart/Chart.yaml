apiVersion: v2
name: fnode
description: A cluster of permanent fnode nodes (preview)
version: 0.1.0
