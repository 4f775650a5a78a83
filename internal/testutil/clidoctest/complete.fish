# SPDX-License-Identifier: Apache-2.0
# Usage: complete.fish COMPLETION_FILE PROGRAM
#
# For each command line on stdin, prints the completion candidates and then a line with "=".
source $argv[1]
while read --local --delimiter=\n line
    complete -C "$line"
    echo
    echo =
end
