# Grapevine alone in an image, a static program:
#
#   docker build -t grapevine -f deploy/Dockerfile .
#   docker run -p 4150:4150 -p 4151:4151 -v grapevine:/data grapevine
#
# As in NSQ's image, the programs are /nsqd, /nsq_tail and so on: `docker run grapevine /nsq_stat -h`.
# It runs as root, as that image does, so that any volume works. `--user 65532` needs no more than /data.
FROM rust:1-alpine AS build
RUN apk add --no-cache build-base ca-certificates
WORKDIR /src
COPY . .
RUN cargo build --release --locked && cp target/release/grapevine /
# Links lead to /grapevine, which is its place in the image too.
RUN mkdir -p /image/etc/ssl/certs /image/usr/local/bin /image/data /image/tmp \
  && cp /grapevine /image \
  && /grapevine links /image \
  && /grapevine links /image/usr/local/bin \
  && ln -s /grapevine /image/usr/local/bin \
  && cp /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs

FROM scratch
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /image/data /data
COPY --from=build --chown=65532:65532 /image/tmp /tmp
WORKDIR /data
VOLUME /data
EXPOSE 4150 4151 4155 4156 4160 4161 4162/tcp 4162/udp
CMD ["/nsqd", "-data-path=/data"]
