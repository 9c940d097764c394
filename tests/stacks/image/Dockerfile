# BASE holds packages of Debian, unpacked. NAME is one of the entry points.
ARG BASE
FROM $BASE
ARG NAME
ARG SIGNAL
COPY etc /etc
COPY entrypoints /entrypoints
COPY entrypoints/$NAME /entrypoint
STOPSIGNAL $SIGNAL
ENTRYPOINT ["/entrypoint"]
