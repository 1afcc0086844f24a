/* The agents abort on a panic, so they need no unwind tables. `-C force-unwind-tables=no` does not remove them under LTO.
   GCC's start files mark both ends of the tables and refer to the marks, so GNU ld cannot discard those. */
SECTIONS {
  /DISCARD/ : { *(EXCLUDE_FILE(*crtbegin*.o *crtend*.o) .eh_frame) *(.eh_frame_hdr .gcc_except_table*) }
} INSERT AFTER .text;

/* With RUST_BACKTRACE=1 each error captures a backtrace, and the unwinder aborts without tables. A function without effects reports no frames. */
_Unwind_Backtrace = getpid;

/* The kernel maps a binary in large pieces. Keeping apart the code that `pbx-agent run` does not use, mostly that of `simulate`, leaves
   more pieces unmapped. A v0 symbol names each crate that it involves, after the name's length. `?` excludes a name at the end, which
   is only the crate that instantiated a generic function. Helpers that the compiler merges across types can have any crate's name. */
SECTIONS {
  .text.shared : {
    *(.text.*13drop_in_place* .text.*9drop_slow* .text.*8grow_one* .text.*9smallsort* .text.*13new_uninit_in* .text.*10dying_next*)
    *(.text.*5btree3map*4Iter* .text.*_5Mutex*4lock* .text.*_8VecDeque*4grow* .text.*7observe8Observer*)
  }
  .text.unused : {
    *(.text.*_5fleet?* .text.*_7verdict?*)
    *(.text.*_9fleet_sim?* .text.*_8scenario?* .text.*_7results?* .text.*_6report?* .text.*_11portal_core?*)
    *(.text.*_9minijinja?* .text.*_11hickory_net?* .text.*_13hickory_proto?* .text.*_16hickory_resolver?* .text.*_4moka?*)
    *(.text.*_13jsonpath_rust?* .text.*_4pest?* .text.*_14regex_automata?* .text.*_12regex_syntax?* .text.*_12aho_corasick?*)
    *(.text.*_5gimli?* .text.*_9addr2line?* .text.*_17annotate_snippets?*)
  }
} INSERT AFTER .text;
