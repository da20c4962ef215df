# Adapts the links of the documents for the installation, where all documents are in one directory and the
# examples below it. Links to files that are not installed become plain text.
s/\]\(docs\//](/g
s/\]\((\.\.\/)?(README|CHANGELOG)\.md/](\2.md/g
s/\]\((\.\.\/)?conf\/([a-z-]+\.toml)\)/](examples\/\2)/g
s/\[([^]]*)\]\((\.\.\/)?(src|core|tests|netns-tests|fuzz|systemd|conf|ARCHITECTURE|CONTRIBUTING)[^)]*\)/\1/g
