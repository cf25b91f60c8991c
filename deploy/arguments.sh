# How the test scripts beside this file speak and read their command line; they source it.

say() { printf '%s: %s\n' "$(basename "$0" .sh)" "$*"; }

# parse OPTIONS FLAGS ARGUMENT...: an option sets the variable of its name to the value that follows, a flag sets it to yes. In the
# variable's name _ stands for -.
parse() {
    local options=" $1 " flags=" $2 " name
    shift 2
    while (($#)); do
        name=${1#--}
        if [[ $1 != --?* || $name = *' '* || "$options$flags" != *" $name "* ]]; then
            say "unknown argument $1"
            exit 2
        elif [[ $flags = *" $name "* ]]; then
            printf -v "${name//-/_}" yes
        else
            (($# > 1)) || { say "$1 needs a value"; exit 2; }
            printf -v "${name//-/_}" %s "$2"
            shift
        fi
        shift
    done
}

# find_sink: makes sink_binary an absolute path. Without --sink-binary, it is the hansa-sink next to the hansa binary, or stays empty.
find_sink() {
    local neighbor
    neighbor=$(dirname "$binary")/hansa-sink
    [[ -n $sink_binary || ! -x $neighbor ]] || sink_binary=$neighbor
    [[ -n $sink_binary ]] || return 0
    [[ -f $sink_binary && -x $sink_binary ]] || { say "--sink-binary names no program: build one with sink/ci --build"; exit 2; }
    sink_binary=$(realpath "$sink_binary")
}
