# Zensical's settings. `build` appends the navigation, which it reads from docs/README.md.
site_name: Coffer
site_description: A secrets and PKI vault for Linux clusters
copyright: Coffer is licensed under Apache-2.0.

# `build` checks the links itself, in the finished HTML.
validation: false

plugins:
  # The site has no fixed address, and must also work as files on a disk.
  - offline
  - search:
      # Underscores do not separate words, so a search finds the whole name of a variable.
      separator: '[\s\-,:!=\[\]()"`/]+|\.(?!\d)'
extra:
  # Zensical loads a script from another host unless one here has "iframe-worker" in its name.
  polyfills:
    - assets/iframe-worker-replacement.js
extra_css:
  - assets/site.css

theme:
  # Web fonts would come from another host.
  font: false
  logo: assets/icon.svg
  favicon: assets/icon.svg
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - search.highlight
  palette:
    - media: "(prefers-color-scheme)"
      toggle: {icon: lucide/sun-moon, name: Switch to the light theme}
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/sun, name: Switch to the dark theme}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/moon, name: Follow the system's theme}

# Only the syntax that also works when the pages are read in the repository.
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
