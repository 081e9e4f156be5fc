#compdef sealane
# Completion of sealane for zsh. It asks the program itself.

_sealane() {
    local -a said found
    local line
    said=("${(@f)$(${~words[1]} __complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)}")
    if [[ ${said[1]} == :path ]]; then
        compset -P 1 '--*='
        _files
        return
    fi
    for line in $said; do
        found+=("${${line%%$'\t'*}//:/\\:}:${line#*$'\t'}")
    done
    (( $#found )) && _describe 'sealane' found
}

if [[ ${funcstack[1]} == _sealane ]]; then
    _sealane "$@"
else
    (( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
    compdef _sealane sealane
fi
