//go:build !linux

package memberlist

// newKernelAlarm returns a runtimeAlarm, because only Linux has a cheaper alarm.
func newKernelAlarm() alarm { return newRuntimeAlarm() }
