package supervisor

// Running reports whether a server runs in a directory under Root, and its process ID if that is known.
func Running(dir string) (pid int, running bool) { return directory(dir).process() }
