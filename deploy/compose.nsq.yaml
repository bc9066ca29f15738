# Takes the place of the compose file in NSQ's documentation. Clients keep the names nsqd, nsqlookupd and nsqadmin,
# and their ports. One node answers to the first two:
#
#   docker compose -f deploy/compose.nsq.yaml up
#
# It needs the image of a release. GRAPEVINE_IMAGE names another one.

name: nsq

services:
  nsqd:
    image: &image ${GRAPEVINE_IMAGE:-grapevine:0.7.0}
    command: /nsqd -data-path=/data
    hostname: nsqd
    networks:
      default:
        aliases: [nsqlookupd]
    volumes: [nsqd:/data]
    ports: ["4150", "4151", "4160", "4161"]
  nsqadmin:
    image: *image
    command: /nsqadmin -lookupd-http-address=nsqlookupd:4161
    depends_on: [nsqd]
    ports: ["4171"]

volumes:
  nsqd:
