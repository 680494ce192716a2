# Every task asks for the description, which needs no Python. As a module the program has bytecode.
[ "$1" != describe ] || exec cat description.json
exec python3 -E -S -c 'import program, sys; program.main(*sys.argv[1:])' "$@"
