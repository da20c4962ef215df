# Adapts the links of the documents for the installation, where all documents are in one directory and the
# examples below it. Links to files that are not installed become plain text.
s/\]\((\.\.\/)+/](/g
s/\]\((docs\/)?(guides|reference|internals)\//](/g
s/\]\(docs\//](/g
s/\]\(conf\/([a-z-]+\.toml|(recipes|reference|container|ansible)\/[^)]+)\)/](examples\/\1)/g
s/\[([^]]*)\]\(((src|crates|tests|netns-tests|fuzz|systemd|conf)\/|ARCHITECTURE|CONTRIBUTING)[^)]*\)/\1/g
