//! Real swarms on loopback. They are one test program, because each program compiles and links libp2p again.

mod bulk;
mod control;
mod dial_back;
mod gate;
mod mdns;
mod relay;
mod swarm_peer;
