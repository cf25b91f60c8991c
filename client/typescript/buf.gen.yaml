# `npm run generate` writes src/generated from the .proto files.
version: v2
clean: true
inputs:
  - directory: ../../proto/proto
    types:
      - hansa.v1.Kv.Pipe
      - hansa.v1.Admin.Topology
      - hansa.v1.Admin.ChangeKeyspaces
plugins:
  - local: protoc-gen-es
    out: src/generated
    opt:
      - target=ts
      - import_extension=js
