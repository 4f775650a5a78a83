// SPDX-License-Identifier: Apache-2.0

// Package spire has an agent of SPIRE prove by its certificate from Omen which host it is.
// Server and agent are given from outside: make test-spire SPIRE=/path, a folder with
// spire-server and spire-agent. This builds version 1.13.3 from its Go module into bin, in an
// empty folder outside of this repository. The server's SQLite needs a C compiler.
//
//	go mod init spire
//	go get -tool github.com/spiffe/spire/cmd/spire-{agent,server}@v1.13.3
//	go build -o bin/ tool
//
// It never reaches another server of SPIRE than the one it starts.
package spire
