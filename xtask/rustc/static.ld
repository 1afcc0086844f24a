/* The agents abort on a panic, so they need no unwind tables. `-C force-unwind-tables=no` does not remove them under LTO. */
SECTIONS { /DISCARD/ : { *(.eh_frame .eh_frame_hdr .gcc_except_table*) } } INSERT AFTER .text;

/* With RUST_BACKTRACE=1 each error captures a backtrace, and the unwinder aborts without tables. A function without effects reports no frames. */
_Unwind_Backtrace = getpid;
