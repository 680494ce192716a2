"""Defines the patterns for names, such as of tenants, jobs, boards and devices, and for base64."""

TENANT = "[a-z0-9][a-z0-9-]{0,31}"
POOL = "[a-z][a-z0-9-]{0,31}"
COMPILER_CHOICE = f"(auto|{POOL}(/[a-z0-9][a-z0-9_-]{{0,31}})?)"
OPTION_NAME = "[a-z][a-z0-9_-]{0,31}"  # of a compiler's option
OPTION_VALUE = "[A-Za-z0-9_+-][A-Za-z0-9_.+-]{0,63}"
JOB_ID = "[A-Za-z0-9][A-Za-z0-9_-]{0,63}"
BOARD = "[a-z0-9][a-z0-9-]{0,63}"
ROLLOUT = "[a-z0-9][a-z0-9-]{0,39}-[0-9]{1,9}"
DEVICE = "[!-~]{1,120}"
IDENTITY = "[ -~]{1,128}"  # of a pre-shared key
LABEL_NAME = "[a-z][a-z0-9_.-]{0,62}"
# The size of a rollout's group: a number of devices, or a percentage above 0 and up to 100.
GROUP = r"[1-9][0-9]{0,8}|(100(\.0+)?|[1-9][0-9]?(\.[0-9]+)?|0\.0*[1-9][0-9]*)%"
LABEL = "[a-z0-9][a-z0-9_./-]{0,62}"  # the name of a job's label
MAX_LABEL_CHARS = 200
MAX_LABELS = 16
PREPARE_POOL = "prepare"  # inspects and quantises models; the other pools are named as compilers
LOCAL_TENANT = "local"  # of all jobs and devices on the user's own machine
BASE64 = r"^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}(==|[A-Za-z0-9+/]=))?$"
