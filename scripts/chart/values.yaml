# An image that was built from the Containerfile. Required.
image: ""
imagePullSecrets: []
nodes: 3
# The Secret with the key `ticket`. The default is RELEASE-ticket.
ticketSecret: ""
# false: all pods join a cluster that exists, with a ticket from `fnode invite`.
newCluster: true
port: 4680

# For each node.
cpus: 2
memoryGiB: 8
gpus: 0
sharedMemory: 2Gi
storage: 50Gi
storageClass: ""

# Further options of `fnode start`.
options: []
nodeSelector: {}
tolerations: []
