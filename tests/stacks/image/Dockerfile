# BASE contains unpacked Debian packages. NAME selects the entry point.
ARG BASE
FROM $BASE
ARG NAME
ARG SIGNAL
COPY etc /etc
COPY entrypoints /entrypoints
COPY entrypoints/$NAME /entrypoint
STOPSIGNAL $SIGNAL
ENTRYPOINT ["/entrypoint"]
