version: "2"
run:
  build-tags: [long, keylimeagent, provider, spire, vm]
linters:
  default: none
  enable:
    - bodyclose
    - copyloopvar
    - errcheck
    - errorlint
    - funlen
    - gosec
    - govet
    - ineffassign
    - misspell
    - nilerr
    - noctx
    - revive
    - sloglint
    - staticcheck
    - unconvert
    - unused
  settings:
    errcheck:
      # These close files that were only read or already fsynced, or print messages for the user.
      exclude-functions:
        - (*os.File).Close
        - (net.Conn).Close
        - (io.Closer).Close
        - (io.ReadCloser).Close
        - golang.org/x/sys/unix.Close
        - (*funlab.casa/omen/internal/util/safefs.Dir).Close
        - (*funlab.casa/omen/internal/install/livedir.Dir).Close
        - fmt.Fprintf
        - fmt.Fprintln
    funlen:
      lines: 80
      statements: 60
      ignore-comments: true
    gosec:
      excludes:
        - G104 # errcheck already reports unhandled errors
        - G301 # service users must traverse the directories above their certificates
        - G302 # PID files and certificates are meant to be world-readable
        - G204 # commands come from the configuration and run without a shell
        - G304 # paths come from a configuration file that root owns
        - G115 # sizes are bounds-checked before conversion
    misspell:
      ignore-rules: [mosquitto]
    revive:
      rules:
        - name: exported
        - name: package-comments
        - name: error-naming
        - name: errorf
        - name: context-as-argument
        - name: indent-error-flow
        - name: unused-parameter
  exclusions:
    rules:
      - path: _test\.go
        linters: [funlen, gosec, noctx, bodyclose, errcheck]
      - path: _test\.go
        text: QF1010
      - path: ^(test|bench|internal/testutil)/
        linters: [gosec, noctx]
formatters:
  enable: [gofmt, goimports]
  settings:
    goimports:
      local-prefixes: [funlab.casa/omen]
