"""The scenarios. Each takes a `Stage`, and raises `ViolationError` if the client breaks the contract."""
