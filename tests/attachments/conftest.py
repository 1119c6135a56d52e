"""The sizes of the loads."""


def pytest_addoption(parser):
    add = parser.getgroup("attachments").addoption
    add("--attachment-mb", type=int, default=2000, help="the size of the large file; the others have a hundredth")
    add("--devices", type=int, default=50, help="the number of recipients in the group")
    add("--unoptimised", action="store_true", help="print times and memory without judging them")
