# Grapevine alone in an image, a static program:
#
#   docker build -t grapevine -f deploy/Dockerfile .
#   docker run -p 4150:4150 -p 4151:4151 -v grapevine:/data grapevine
#
# As in NSQ's image, the programs are /nsqd, /nsq_tail and so on: `docker run grapevine /nsq_stat -h`.
# It runs as root, as that image does, so that any volume works. It needs no capabilities, and `--user` may name anyone.
FROM rust:1-alpine AS build
RUN apk add --no-cache build-base ca-certificates
WORKDIR /src
COPY . .
RUN cargo build --profile dist --locked && cp target/dist/grapevine /
RUN mkdir /links && /grapevine links /links \
  && sh deploy/image-layout /image /grapevine /etc/ssl/certs/ca-certificates.crt /links

FROM scratch
COPY --from=build /image /
ENV PATH=/usr/local/bin
WORKDIR /data
VOLUME /data
EXPOSE 4150 4151 4155 4156 4160 4161 4162/tcp 4162/udp
CMD ["/nsqd", "-data-path=/data"]
