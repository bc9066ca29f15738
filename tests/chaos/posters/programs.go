//go:build programs

// Keeps the dependencies of this program in go.mod.
package programs

import _ "github.com/nsqio/nsq/apps/nsq_to_http"
