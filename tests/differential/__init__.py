"""The differential test. README.md describes it."""
