# The image for kubernetes.yaml. Build it in the root of the repository:
#
#   CGO_ENABLED=0 GOOS=linux go build -o examples/kv/kv ./examples/kv
#   docker build -t registry.example.com/kv:1 examples/kv
FROM scratch
COPY --chown=65532:65532 kv /kv
USER 65532:65532
ENTRYPOINT ["/kv"]
