ë¨ÎË­4_
shopclient*O?
-spiffe://east.sealane.local/ns/shop/sa/client
shopechoP(÷ßÎË­40÷ßÎË­4