enum { kCCSuccess = 0 };
