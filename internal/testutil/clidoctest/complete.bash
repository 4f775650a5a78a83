# SPDX-License-Identifier: Apache-2.0
# Usage: complete.bash COMPLETION_FILE PROGRAM
#
# For each command line on stdin, prints the completion candidates and then a line with "=". Lines
# are split into words in the same way as readline splits them.
# shellcheck shell=bash source=/dev/null
source "$1"
complete=$(complete -p "$2")
complete=${complete#*-F }
compopt() { :; } # the builtin works only during an interactive completion
while IFS= read -r COMP_LINE; do
    IFS=' ' read -r -a COMP_WORDS <<<"${COMP_LINE//=/ = }"
    [[ $COMP_LINE != *[\ =] ]] || COMP_WORDS+=('')
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    "${complete% *}"
    printf '%s\n' "${COMPREPLY[@]}" '='
done
