"""The option of this suite."""


def pytest_addoption(parser):
    parser.addoption("--write-tables", action="store_true", help="regenerate the manual's tables of alerts and metrics")
