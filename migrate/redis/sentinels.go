package redis

import "codis/router/resp"

// AskSentinels is the command that counts the Sentinels monitoring a server. Each Sentinel subscribes to this channel on every
// server that it monitors.
var AskSentinels = []string{"PUBSUB", "NUMSUB", "__sentinel__:hello"}

// ReadSentinels parses the reply to AskSentinels. It returns 0 if the command failed.
func ReadSentinels(r resp.Reply) int {
	if r.Err() != nil || len(r.Array) != 2 {
		return 0
	}
	return int(r.Array[1].Int)
}
