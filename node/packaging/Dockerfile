# The agent as a container image. After node/packaging/build:
#
#   docker build -f node/packaging/Dockerfile -t dunlin target/dist
#
# docs/src/howto/install.md shows how to run it.
ARG BASE=debian:12-slim
FROM $BASE

COPY dunlin /usr/local/bin/dunlin

ENTRYPOINT ["dunlin"]
# A new image upgrades this agent, so it refuses `dunlin upgrade`.
CMD ["agent", "--upgrades", "off"]
