"""Runs the part of the `sdk` suite that fits into CI (`make test-sdks`). With `install`, only installs its tools.

A new test of these classes runs in CI unless it is listed in `OMITTED`.
"""

import sys
import unittest

from harness import tools
from suites import sdk, sdk_python

CLASSES = (sdk.GoPackage, sdk.PythonPackage, sdk.Compatibility, sdk.PythonClient)
# These install, build or analyze more code. `make acceptance SUITE=sdk` runs them, and the class `Continuity`.
OMITTED = (
    sdk.GoPackage.test_generated_code_is_up_to_date,
    sdk.GoPackage.test_one_command_changes_the_module_path,
    sdk.GoPackage.test_vet_finds_nothing,
    sdk.PythonPackage.test_installed_package_is_typed,
    sdk.PythonPackage.test_types_and_style_are_clean,
    sdk.PythonClient.test_oldest_libraries_work,
    sdk.PythonClient.test_s3_example,
    sdk.PythonClient.test_wheel_works_in_a_clean_environment,
)


def install():
    """Installs Go and the Python packages, and compiles the Go SDK's dependencies."""
    sdk_python.dependencies()
    tools.go_driver()


def test():
    """Returns whether every test passed. A skipped test counts as failed."""
    names = unittest.defaultTestLoader.getTestCaseNames
    tests = [case(name) for case in CLASSES for name in names(case) if getattr(case, name) not in OMITTED]
    result = unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(tests))
    return result.wasSuccessful() and not result.skipped


if __name__ == "__main__":
    if sys.argv[1:] == ["install"]:
        install()
    elif not test():
        sys.exit(1)
