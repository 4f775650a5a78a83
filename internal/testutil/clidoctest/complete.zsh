# SPDX-License-Identifier: Apache-2.0
# Usage: complete.zsh COMPLETION_FILE PROGRAM
#
# For each command line on stdin, prints the completion candidates and then a line with "=". The
# completion runs in an interactive zsh on a pseudo-terminal.
zmodload zsh/zpty && zmodload zsh/zselect || exit

# expect waits until the terminal's output contains $1, and stores that output in REPLY.
expect() {
    local part
    integer deadline=$((SECONDS + 20))
    REPLY=''
    while ((SECONDS < deadline)); do
        if zpty -r -t terminal part; then
            REPLY+=$part
            [[ $REPLY != *$1* ]] || return 0
        else
            zselect -t 1
        fi
    done
    print -r -- "zsh does not say $1: $REPLY" >&2
    exit 1
}

zpty terminal zsh -f -i
# Every candidate passes through compadd, so wrap compadd to print each one between < and >.
zpty -w terminal "PS1= PS2= RPS1=; stty -echo
autoload -Uz compinit; compinit -u -D
fpath=(${1:h} \$fpath); autoload -Uz ${1:t}; compdef ${1:t} $2
compadd() {
    local -a offered
    if [[ \${@[1,(i)(-|--)]} != *-(O|A|D)\ * ]]; then
        builtin compadd -O offered \"\$@\"
        print -rl -- \"<\"\${^offered}\">\"
    fi
    builtin compadd \"\$@\"
}
show() { LISTMAX=9999; zle list-choices; print -r -- 'all-li''sted'; zle kill-whole-line }
zle -N show; bindkey '^O' show; print -r -- rea''dy"
expect ready
while IFS= read -r line; do
    zpty -w -n terminal "$line"$'\x0f'
    expect all-listed
    print -r -- "$REPLY" | grep -o '<[^<>]*>' | tr -d '<>' | sort -u
    print '\n='
done
zpty -d terminal
