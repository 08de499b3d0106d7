# The container image, with a container engine:
#
#   docker build -f deploy/Dockerfile -t quorate:dev --build-arg QUORATE_COMMIT="$(git rev-parse --short=7 HEAD)" .
#
# `make image` makes the same without one. Its only program is one static binary, so there is no
# shell to log in to and no package to patch; it runs as a user that has no name and owns nothing.

# As rust-toolchain.toml has it.
ARG RUST=1.100.1

FROM rust:${RUST}-slim-bookworm AS build
WORKDIR /src
# The tools get a layer of their own, so that a change of the code does not install them again.
COPY Cargo.toml rust-toolchain.toml ./
COPY scripts scripts
RUN sh scripts/prepare.sh image
COPY . .
# The build cannot ask git for the commit, because .git is not copied.
ARG QUORATE_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    binary=$(sh scripts/build-static.sh) && \
    install -m 755 "$binary" /quorate && \
    sh scripts/notices.sh >/THIRD-PARTY-NOTICES && \
    # The backup job keeps its scratch files here, under whichever user it runs.
    install -d -m 1777 /directories/var/tmp/quorate && \
    # A binary that needs a loader would not start in the image.
    readelf --program-headers /quorate >/tmp/headers && \
    ! grep -qw INTERP /tmp/headers && \
    /quorate --version

FROM scratch
ARG VERSION=0.6.0
ARG QUORATE_SOURCE_URL
LABEL org.opencontainers.image.title="quorate" \
      org.opencontainers.image.description="Bootstraps, repairs and upgrades etcd clusters" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.licenses="Apache-2.0 AND LGPL-2.1-or-later" \
      org.opencontainers.image.source="${QUORATE_SOURCE_URL}"
COPY LICENSE deploy/licenses/ /licenses/
COPY --from=build /quorate /THIRD-PARTY-NOTICES /
COPY --from=build /directories/ /
ENV PATH=/usr/local/bin:/usr/bin:/bin:/
USER 65532:65532
WORKDIR /
ENTRYPOINT ["/quorate"]
