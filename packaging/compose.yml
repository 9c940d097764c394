# Three dedicated managers on one host. See docs/how-to/dedicated-managers.md.
name: coffer

x-manager: &manager
  image: coffer:0.11.0
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Keys are locked in memory, so that they never reach swap.
  ulimits: {memlock: "${COFFER_MEMLOCK:--1}"}

# The addresses are fixed, because the managers remember where the others are.
services:
  manager-1:
    <<: *manager
    hostname: manager-1
    volumes: ["manager-1:/var/lib/coffer"]
    networks: {default: {ipv4_address: 172.30.77.11}}
  manager-2:
    <<: *manager
    hostname: manager-2
    volumes: ["manager-2:/var/lib/coffer"]
    networks: {default: {ipv4_address: 172.30.77.12}}
  manager-3:
    <<: *manager
    hostname: manager-3
    volumes: ["manager-3:/var/lib/coffer"]
    networks: {default: {ipv4_address: 172.30.77.13}}

networks:
  default:
    ipam: {config: [{subnet: 172.30.77.0/24}]}

volumes:
  manager-1:
  manager-2:
  manager-3:
