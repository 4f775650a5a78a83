// SPDX-License-Identifier: Apache-2.0

package main

type autoUnsealCommand struct{}
