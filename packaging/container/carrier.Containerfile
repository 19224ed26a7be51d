# Extends your image of etcd to a carrier. Its user, its command and its other files stay.
#
#   docker build --build-arg ETCD_IMAGE=... --build-arg URD_IMAGE=... --tag carrier - < packaging/container/carrier.Containerfile
#
# The argument DIRECTORY is where that image has etcd. No test builds this file.

ARG ETCD_IMAGE
ARG URD_IMAGE
FROM ${URD_IMAGE} AS urd
FROM ${ETCD_IMAGE} AS original

FROM original
ARG DIRECTORY=/usr/local/bin
COPY --from=original ${DIRECTORY}/etcd ${DIRECTORY}/carried-etcd
COPY --from=urd /usr/local/bin/urd ${DIRECTORY}/etcd
COPY --from=urd /usr/local/bin/urdctl /usr/local/bin/urdutl ${DIRECTORY}/
