version: "2"
run:
  timeout: 10m
  build-tags: [long, keylimeagent, provider, spire]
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
      exclude-functions: # of what was only read, or is durable by fsync before; printing for people
        - (*os.File).Close
        - (net.Conn).Close
        - (io.Closer).Close
        - (io.ReadCloser).Close
        - golang.org/x/sys/unix.Close
        - (*funlab.casa/omen/internal/util/safefs.Dir).Close
        - (*funlab.casa/omen/install/internal/livedir.Folder).Close
        - fmt.Fprintf
        - fmt.Fprintln
    funlen:
      lines: 80
      statements: 60
      ignore-comments: true
    gosec:
      excludes:
        - G104 # errcheck's
        - G301 # folders on the way to certificates are passed by service users
        - G302 # pid files and certificates are public
        - G204 # programs are started by configuration, without a shell
        - G304 # paths come from root's own configuration
        - G115 # sizes are bounded before conversion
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
